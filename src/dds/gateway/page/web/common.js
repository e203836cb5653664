// What both pages are made with. Whatever others named becomes a text node, never markup.

const main = document.querySelector("main");

function el(tag, properties, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (name.startsWith("on")) made[name] = value;
    else if (value !== false && value != null) made.setAttribute(name, value);
  }
  return fill(made, ...children);
}

function fill(element, ...children) {
  element.replaceChildren(...children.flat(2).filter((child) => child !== false && child != null && child !== ""));
  return element;
}

const quiet = (...words) => el("p", { class: "q" }, ...words);
const button = (words, onclick, kind) => el("button", { type: "button", class: kind, onclick }, words);
const problem = (error) => el("div", { role: "alert" }, el("p", { class: "bad" }, shown(error.message)), error.hint && quiet(error.hint));
const count = (number, word) => `${number.toLocaleString("en")} ${word}${number === 1 ? "" : "s"}`;
const failure = (message, hint) => Object.assign(new Error(message), { hint });
const pathText = (names) => names.map((name) => "/" + encodeURIComponent(name)).join("");
// No character of a name turns the direction of what follows.
const shown = (name) => name.replace(/[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, "\ufffd");

function table(head, rows) {
  const cells = (row) => el("tr", null, row.map((cell, at) => el("td", { "data-name": head[at] }, cell)));
  return el("table", null, el("thead", null, el("tr", null, head.map((name) => el("th", null, name)))), el("tbody", null, rows.map(cells)));
}

function bytesText(bytes) {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return power ? `${(bytes / 1024 ** power).toFixed(1)} ${"KMGTP"[power - 1]}iB` : `${bytes} B`;
}

// The gateway says what is wrong in one line, and what to do in a second.
const refusal = (status, text) => Object.assign(failure(...text.trim().split("\n")), { status });
const unreachable = () => failure("The gateway is not responding.", "Check that it is running, then try again.");

async function request(address, options) {
  const response = await fetch(address, options).catch(() => Promise.reject(unreachable()));
  if (!response.ok) throw refusal(response.status, await response.text());
  return response;
}

// A form whose fields have no names: what is typed there is sent nowhere by itself.
function form(submitted, ...children) {
  const said = el("div");
  const onsubmit = async (event) => {
    event.preventDefault();
    try {
      fill(said);
      await submitted(event.submitter?.value);
    } catch (error) {
      fill(said, problem(error));
    }
  };
  return [el("form", { onsubmit }, ...children), said];
}

function decoded(name) {
  try {
    return decodeURIComponent(name);
  } catch {
    return name; // a percent sign that is one
  }
}

// As people paste it: CID, CID#KEY/path, CID/path#KEY, dds://, ipfs://, or a gateway's address.
function readLink(text) {
  const pasted = text.replace(/=?\r?\n[> \t]*|[\u00ad\u200b]/g, "").trim().replace(/^["'<]|["'>]$/g, "");
  const [address, behind = ""] = pasted.split(/(?:#|%23(?=\w{52}))(.*)/s);
  const found = /\b(Qm[1-9A-HJ-NP-Za-km-z]{44}|b[a-z2-7]{58}|B[A-Z2-7]{58})\b[^/?]*([^?]*)/.exec(address);
  if (!found) throw failure("This link contains no ContentID.", "A ContentID looks like bafy… or Qm…");
  const [key, ...inner] = behind.replace(/\?[\w-]+=.*/s, "").split("/"); // without tracking parameters
  const host = /^(https?:\/\/)(?:\w{59}\.ipfs\.)?([^/]+)/.exec(address);
  return {
    content: found[1].startsWith("B") ? found[1].toLowerCase() : found[1],
    key: key.replace(/\W.*/s, "").toLowerCase(),
    names: [...found[2].split("/"), ...inner].filter(Boolean).map(decoded),
    gateway: host ? host[1] + host[2] : "",
  };
}

// Names inside a private content stand behind the "#" too: the gateway learns none.
const readerAddress = ({ content, key }, names = []) => `/open/${content}${key && "#" + key}${pathText(names)}`;

// Draws what the address names. `draw(place)` fills an element of its own, so a late answer lands nowhere.
function showByAddress(draw) {
  const show = async (event) => {
    const place = el("div", null, el("p", { class: "q", role: "status" }, "Loading…"));
    fill(main, place);
    if (event) main.focus({ preventScroll: true });
    try {
      await draw(place);
    } catch (error) {
      fill(place, el("h1", null, "This cannot be shown"), problem(error), button("Try again", show));
    }
    if (place.isConnected) document.title = `${place.querySelector("h1").textContent} - DDS`;
  };
  addEventListener("hashchange", show);
  show();
}

const showAgain = () => dispatchEvent(new Event("hashchange"));
