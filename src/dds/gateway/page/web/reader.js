// Shows what content.js reads: directories, pictures, films, sound, text. Nothing of a content runs: pages are shown as text.

const ENTRIES_AT_ONCE = 200;
const SORTED_AT_ONCE = 10_000;
const PICTURE_BYTES_MAX = 64 << 20;
const TEXT_BYTES_MAX = 1 << 20;
const SAVED_FROM_MEMORY_BYTES_MAX = 16 << 20; // where it can be streamed
const WHOLE_BYTES_MAX = 2 ** 31; // where it cannot
const KEEP_AWAKE_MS = 10_000; // browsers end a worker that hears nothing, with its streams
const TYPES = new Map(Object.entries({
  jpg: "image/jpeg", jpeg: "image/jpeg", png: "image/png", gif: "image/gif", webp: "image/webp", avif: "image/avif", bmp: "image/bmp",
  mp4: "video/mp4", m4v: "video/mp4", mov: "video/mp4", webm: "video/webm", mkv: "video/webm", ogv: "video/ogg",
  mp3: "audio/mpeg", m4a: "audio/mp4", ogg: "audio/ogg", opus: "audio/ogg", wav: "audio/wav", flac: "audio/flac",
}));
const ANY_TYPE = "application/octet-stream";

const isOnDisk = location.protocol === "file:";
const typeOf = (name) => TYPES.get(name.split(".").pop().toLowerCase()) ?? ANY_TYPE;
const isPicture = (name, node) => node.kind === "file" && typeOf(name).startsWith("image/") && node.size <= PICTURE_BYTES_MAX;
const streams = new Map();
const blobs = [];
let pasted, opened, worker;

async function startWorker() {
  const workers = navigator.serviceWorker;
  workers.onmessage = ({ data, ports }) => streams.get(data.address)?.(data.range, ports[0]);
  await workers.register("/open/stream.js");
  const inCharge = workers.controller ?? new Promise((resolve) => (workers.oncontrollerchange = resolve));
  const registration = await workers.ready;
  const call = () => registration.active?.postMessage("");
  call();
  setInterval(call, KEEP_AWAKE_MS);
  return inCharge;
}

const canStream = async () => !isOnDisk && (await (worker ??= startWorker().catch(() => false)));

// An address at which the browser gets any range of a file (stream.js).
function streamed(tree, node, headers, failed) {
  const address = `/open/stream/${crypto.randomUUID()}`;
  streams.set(address, (range, port) => {
    const [isPart, first = 0, last] = /^bytes=(\d+)-(\d*)$/.exec(range) ?? [];
    const start = Math.min(+first, node.size), stop = Math.max(start, Math.min(last ? +last + 1 : Infinity, node.size));
    const pieces = tree.pieces(node, start, stop);
    const told = (error) => (failed(error), { error: error.message });
    port.onmessage = async () => port.postMessage(await pieces.next().catch(told));
    const all = { ...headers, "Accept-Ranges": "bytes", "Content-Length": stop - start, "X-Content-Type-Options": "nosniff" };
    if (isPart) all["Content-Range"] = `bytes ${start < stop ? `${start}-${stop - 1}` : "*"}/${node.size}`;
    port.postMessage({ status: !isPart ? 200 : start < stop ? 206 : 416, headers: all });
  });
  return address;
}

async function whole(tree, node, type, said = el("div")) {
  if (node.size > WHOLE_BYTES_MAX) throw failure("This file is too large for this page.", "Download it with: dds get LINK");
  const parts = [], bar = el("progress", { max: node.size || 1, value: 0, "aria-label": "Fetching" });
  fill(said, bar);
  for await (const piece of tree.pieces(node)) {
    parts.push(new Blob([piece]));
    bar.value += piece.length;
  }
  fill(said);
  blobs.push(URL.createObjectURL(new Blob(parts, { type })));
  return blobs.at(-1);
}

async function save(tree, node, name, said, failed) {
  if (node.size > SAVED_FROM_MEMORY_BYTES_MAX && (await canStream())) {
    const called = encodeURIComponent(name).replaceAll("'", "%27");
    const headers = { "Content-Type": ANY_TYPE, "Content-Disposition": `attachment; filename*=UTF-8''${called}` };
    document.body.append(el("iframe", { hidden: "", src: streamed(tree, node, headers, failed) }));
    fill(said, quiet("Keep this page open until the file is saved."));
  } else {
    el("a", { href: await whole(tree, node, ANY_TYPE, said), download: name }).click();
  }
}

// By its byte-order mark, else UTF-8; null: it is no text.
function textOf(bytes) {
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.subarray(0, 2).join()] ?? "utf-8";
  try {
    const text = new TextDecoder(encoding, { fatal: true }).decode(bytes, { stream: true });
    return text.includes("\0") ? null : text;
  } catch {
    return null;
  }
}

async function drawFile(place, tree, node, name) {
  const type = typeOf(name), kind = type.split("/")[0], said = el("div");
  const failed = (error) => fill(said, problem(error));
  place.append(button(`Save (${bytesText(node.size)})`, () => save(tree, node, name, said, failed).catch(failed), "main"), said);
  const onerror = () => said.firstChild || failed(failure("This browser cannot show it.", "Save it, and open it with another program."));
  if (isPicture(name, node)) {
    place.append(el("img", { class: "whole", alt: name, onerror, src: await whole(tree, node, type, said) }));
  } else if (kind === "video" || kind === "audio") {
    const src = (await canStream()) ? streamed(tree, node, { "Content-Type": type }, failed) : await whole(tree, node, type, said);
    place.append(el(kind, { class: "whole", controls: "", preload: "metadata", "aria-label": name, onerror, src }));
  } else {
    const text = textOf(await tree.read(node, 0, Math.min(node.size, TEXT_BYTES_MAX)));
    if (text) place.append(el("pre", null, text), node.size > TEXT_BYTES_MAX ? quiet("Only the beginning is shown.") : "");
  }
}

// Fetched when it comes into view.
function thumbnail(tree, entry, href) {
  const picture = el("img", { alt: "" }), item = el("li", null, el("a", { href }, picture, shown(entry.name)));
  const watcher = new IntersectionObserver(async (seen) => {
    if (!seen.some((each) => each.isIntersecting)) return;
    watcher.disconnect();
    try {
      const node = await tree.node(entry);
      if (isPicture(entry.name, node)) picture.src = await whole(tree, node, typeOf(entry.name));
    } catch (error) {
      item.append(problem(error));
    }
  });
  watcher.observe(item);
  return item;
}

// Its link does not say what an entry is. Its own block does, and is fetched where the name looks like a directory's.
function entryRow(tree, entry, href) {
  const name = el("span", { class: "f" }, el("a", { href }, shown(entry.name)));
  if (entry.cid[1] === DAG_PB && !/\.\w{2,4}$/.test(entry.name)) {
    tree.node(entry).then(({ kind }) => kind === "directory" && (name.className = "d"), () => {}); // told when it is opened
  }
  return [name, bytesText(entry.size ?? 0)];
}

// In the order that people expect, as far as SORTED_AT_ONCE goes.
async function* sortedEntries(tree, node) {
  const order = new Intl.Collator(undefined, { numeric: true }), some = [];
  const sorted = () => some.splice(0).sort((one, other) => order.compare(one.name, other.name));
  for await (const entry of tree.entries(node)) if (some.push(entry) === SORTED_AT_ONCE) yield* sorted();
  yield* sorted();
}

// Links to the pictures before and behind one; the arrow keys follow them.
async function neighbours(tree, names, addressOf) {
  const above = names.slice(0, -1), pictures = [];
  for await (const { name } of sortedEntries(tree, await tree.find(above))) {
    if (typeOf(name).startsWith("image/")) pictures.push(name);
    if (pictures.at(-2) === names.at(-1)) break;
  }
  const at = pictures.indexOf(names.at(-1));
  const link = (name, rel, words) => name && el("a", { rel, href: addressOf([...above, name]) }, words);
  return el("div", { class: "row" }, link(pictures[at - 1], "prev", "Previous picture"), link(pictures[at + 1], "next", "Next picture"));
}

async function drawDirectory(place, tree, entries, addressOf) {
  const found = [];
  for (let next; found.length < ENTRIES_AT_ONCE && !(next = await entries.next()).done; ) found.push(next.value);
  const pictures = found.filter(({ name }) => typeOf(name).startsWith("image/"));
  const rows = found.filter((entry) => !pictures.includes(entry)).map((entry) => entryRow(tree, entry, addressOf(entry.name)));
  const more = el("div");
  if (found.length === ENTRIES_AT_ONCE) {
    more.append(button("Show more", () => drawDirectory(fill(more), tree, entries, addressOf).catch((error) => fill(more, problem(error)))));
  }
  place.append(
    rows.length ? table(["Name", "Size"], rows) : "",
    pictures.length ? el("ul", { class: "cards" }, pictures.map((entry) => thumbnail(tree, entry, addressOf(entry.name)))) : "",
    more,
  );
}

function drawQuestion(place) {
  const link = el("input", { "aria-label": "Link", placeholder: "bafy…#key", required: "", autocomplete: "off", spellcheck: "false" });
  const gateway = el("input", { "aria-label": "Gateway", placeholder: "Gateway (default: the link's, or http://localhost:8080)" });
  const open = () => {
    const found = readLink(link.value);
    if (!isOnDisk) return location.assign(readerAddress(found, found.names));
    const named = gateway.value.trim() || found.gateway || "localhost:8080";
    pasted = { ...found, gateway: new URL(named.includes("://") ? named : `http://${named}`).origin };
    history.pushState(null, "", "#" + (pathText(found.names) || "/"));
    showAgain();
  };
  fill(place, el("h1", null, "Open a link"), form(open, link, isOnDisk && gateway, el("button", { class: "main" }, "Open")),
    quiet("Your browser verifies every block against the ContentID. The key of a private link is never sent to a server."));
}

async function drawReader(place) {
  blobs.splice(0).forEach(URL.revokeObjectURL);
  if (isOnDisk ? !(pasted && location.hash) : /^\/open\/?$/.test(location.pathname)) return drawQuestion(place);
  const link = isOnDisk ? { ...pasted, names: readLink(pasted.content + location.hash).names } : readLink(location.href);
  const which = [link.gateway, link.content, link.key].join();
  if (opened?.which !== which) opened = { which, tree: await openContent(link) };
  const { tree } = opened, { names } = link, node = await tree.find(names);
  const addressOf = (path) => (isOnDisk ? "#" + (pathText(path) || "/") : readerAddress(link, path));
  const trail = [tree.name || link.content, ...names];
  const step = (name, at) => (at === names.length ? shown(name) : [el("a", { href: addressOf(names.slice(0, at)) }, shown(name)), " / "]);
  fill(place, el("h1", null, trail.map(step)),
    el("p", { class: "good" }, tree.isPrivate ? "Private: verified and decrypted in this browser." : "Verified in this browser against its ContentID."));
  if (tree.isPrivate && (names.length || node.kind === "directory")) {
    place.append(quiet("This page's address opens the whole folder, and its key any version with the same key. For a link to one file or folder, use ", el("code", null, "dds share"), "."));
  }
  if (names.length && isPicture(names.at(-1), node)) place.append(await neighbours(tree, names, addressOf));
  if (node.kind === "directory" && !node.links.length) place.append(quiet("This folder is empty."));
  else if (node.kind === "directory") await drawDirectory(place, tree, sortedEntries(tree, node), (name) => addressOf([...names, name]));
  else if (node.kind === "file") await drawFile(place, tree, node, trail.at(-1));
  else place.append(quiet("A symbolic link to ", el("code", null, shown(utf8(node.data)))));
}

for (const each of document.querySelectorAll(".served")) each.hidden = isOnDisk;
addEventListener("keydown", ({ key, altKey }) => {
  const rel = { ArrowLeft: "prev", ArrowRight: "next" }[key];
  if (rel && !altKey) main.querySelector(`a[rel=${rel}]`)?.click();
});
showByAddress(drawReader);
