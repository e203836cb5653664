// Storing from the page: files go to the gateway, which names the price; nothing is paid until a person accepts it (uploads.py).

const FILES_AT_ONCE = 4;
const PROGRESS_MS = 300;
const TYPING_MS = 400; // after the last key of a site's name

const token = () => sessionStorage.getItem("token");
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const askHome = async (path, method = "GET") =>
  (await request(`/page/home/${path}`, { method, headers: { Authorization: `Bearer ${token()}` } })).json();
const sentences = (lines) => lines.map((line) => el("p", null, shown(line)));
const termChoice = (onchange) => el("select", { onchange }, ["30 days", "1 year", "5 years"].map((each) => el("option", null, each)));
const siteNames = el("datalist", { id: "sites" });
const uploads = el("div"); // outlives the view: they go on while a person looks at the network

// Not by fetch, which tells no progress. Without a file it is a directory.
function sendFile(upload, { names, file }, sent, signal) {
  return new Promise((resolve, reject) => {
    const sending = new XMLHttpRequest(), abort = () => sending.abort();
    let before = 0;
    signal.throwIfAborted();
    signal.addEventListener("abort", abort);
    sending.open("PUT", `/page/home/${upload}/files${pathText(names)}${file ? "" : "/"}`);
    sending.setRequestHeader("Authorization", `Bearer ${token()}`);
    sending.upload.onprogress = ({ loaded }) => (sent(loaded - before), (before = loaded));
    sending.onloadend = () => {
      signal.removeEventListener("abort", abort);
      if (sending.status === 200) resolve();
      else reject(sending.status ? refusal(sending.status, sending.responseText) : unreachable());
    };
    sending.send(file ?? "");
  });
}

async function filesBelow(entry, above = []) {
  const names = [...above, entry.name];
  if (entry.isFile) return [{ names, file: await new Promise((resolve, reject) => entry.file(resolve, reject)) }];
  const reader = entry.createReader(), found = [[{ names }]];
  for (let some; (some = await new Promise((resolve, reject) => reader.readEntries(resolve, reject))).length; ) {
    for (const each of some) found.push(await filesBelow(each, names));
  }
  return found.flat();
}

function copyRow(text, label, ...more) {
  const field = el("input", { readonly: "", value: text, "aria-label": label, onfocus: () => field.select() });
  const copy = button("Copy", () => navigator.clipboard.writeText(text).then(() => fill(copy, "Copied"), () => field.focus()));
  return el("div", { class: "row" }, field, navigator.clipboard && copy, more);
}

let publicGateway; // of the network, if it names one
const shareRow = (path, label = "Link to share") => copyRow((publicGateway ?? location.origin) + path, label, el("a", { href: path, target: "_blank" }, "Open"));

// One card, from the first byte to the link.
class Upload {
  status = el("p", { role: "status" });
  body = el("div");
  stop = new AbortController();
  cancel = button("Cancel", () => this.end());
  who = el("select", { onchange: () => this.attempt(this.quote) },
    el("option", { value: "public" }, "Everyone"), el("option", { value: "private" }, "Only with the link"));
  term = termChoice(() => this.attempt(this.quote));
  site = el("input", { list: "sites", placeholder: "optional, such as blog", maxlength: 63, autocapitalize: "none", spellcheck: "false", oninput: () => this.typed() });
  siteChoice = el("label", { class: "wide" }, "Site name ", this.site);
  choices = el("div", { class: "row", hidden: "" }, el("label", null, "Readers ", this.who), el("label", null, "Paid for ", this.term), this.siteChoice);
  quoting = Promise.resolve();

  constructor(name) {
    this.card = el("div", { class: "card" }, el("b", { class: "n" }, shown(name)), this.choices, this.status, this.body);
    uploads.prepend(this.card);
  }

  static of(items) {
    const isOne = items.every(({ names }) => names[0] === items[0].names[0]);
    const upload = new Upload(isOne ? items[0].names[0] : "files");
    upload.items = isOne ? items : items.map((item) => ({ ...item, names: ["files", ...item.names] }));
    upload.attempt(upload.send);
  }

  // Those that were open when the page was closed or reloaded.
  static async takeUp() {
    for (const [id, told] of Object.entries(await askHome("uploads"))) {
      const upload = Object.assign(new Upload(told.name ?? "files"), { path: `uploads/${id}` });
      if (told.state === "receiving") upload.show("The upload was interrupted.", upload.cancel);
      else upload.attempt(() => upload.follow(told));
    }
  }

  async attempt(step) {
    try {
      await step.call(this);
    } catch (error) {
      if (!this.stop.signal.aborted) this.show("", problem(error), this.cancel);
    }
  }

  show(words, ...body) {
    const hadFocus = this.body.contains(document.activeElement);
    fill(this.status, words);
    fill(this.body, ...body);
    if (hadFocus) this.body.querySelector("input, progress, button")?.focus();
  }

  bar(words, max) {
    const bar = el("progress", { max: max || 1, value: 0, "aria-label": words, tabindex: -1 });
    this.show(words, bar, this.cancel);
    return bar;
  }

  async send() {
    const bar = this.bar("Uploading to the gateway…", this.items.reduce((sum, { file }) => sum + (file?.size ?? 0), 0));
    this.path = `uploads/${(await askHome("uploads", "POST")).upload}`;
    const left = this.items.values();
    await Promise.all(Array.from({ length: FILES_AT_ONCE }, async () => {
      for (const item of left) await sendFile(this.path, item, (bytes) => (bar.value += bytes), this.stop.signal);
    }));
    await this.quote("as-before");
  }

  // The quote on show, and any on its way, are for another name.
  typed() {
    this.show("Getting a quote…", this.cancel);
    this.quoting = this.quoting.catch(() => {});
    clearTimeout(this.typing);
    this.typing = setTimeout(() => this.stop.signal.aborted || this.attempt(this.quote), TYPING_MS);
  }

  // One after the other, and only the last can be accepted: what is stored is what the choices show.
  async quote(who = this.who.value) {
    this.show("Getting a quote…", this.cancel);
    clearTimeout(this.typing);
    this.siteChoice.hidden = who === "private";
    const query = new URLSearchParams({ term: this.term.value, site: who === "public" ? this.site.value.trim() : "" });
    const ask = () => askHome(`${this.path}/${who}?${query}`, "POST");
    const asked = (this.quoting = this.quoting.then(ask, ask));
    const told = await asked.catch((error) => asked === this.quoting && Promise.reject(error));
    if (asked === this.quoting) this.offer(told);
  }

  offer(told) {
    const store = button(told.private ? "Store privately" : told.site ? `Publish as ${told.site}` : "Publish", () => this.attempt(() => this.store(told.quote)), "main");
    this.choices.hidden = false;
    this.who.value = told.private ? "private" : "public";
    this.term.value = told.asked_term;
    this.siteChoice.hidden = told.private;
    this.site.value = told.site;
    this.show(`${bytesText(told.size)}: ${told.cost ? `at most ${told.cost} for ${told.term}` : "free on this network"}.`,
      sentences(told.extra), sentences(told.shortens_others ? [`Note: ${told.shortens_others}.`] : []),
      told.error && problem(told.error), sentences(told.effects), told.notes.map((note) => quiet(note)), el("div", { class: "row" }, store, this.cancel));
  }

  async store(quote) {
    this.choices.hidden = this.wasBegun = true;
    this.show("Storing on the network…", el("progress", { "aria-label": "Storing", tabindex: -1 }));
    await this.follow(await askHome(`${this.path}/store?quote=${quote}`, "POST"));
  }

  async follow(told) {
    const bar = this.bar("Storing on the network…", told.size);
    while (told.state === "storing") {
      this.wasBegun = true;
      bar.value = told.done;
      await pause(PROGRESS_MS);
      told = await askHome(this.path).catch((error) => (error.status < 500 ? Promise.reject(error) : told)); // else it is asked again
      if (this.stop.signal.aborted) return;
    }
    if (told.state !== "stored") return this.offer(told);
    this.stored(told);
    askHome(this.path, "DELETE").catch(() => {}); // else the gateway forgets it later
  }

  stored(told, words = "") {
    this.show(`${words}Stored on ${count(told.nodes, "node")}${told.paid ? ` for ${told.paid}` : ""}.`,
      told.losses_survived != null && quiet(told.losses_survived ? `It survives the loss of any ${count(told.losses_survived, "node")}.` : "The loss of one node can make it unreadable."),
      told.address ? [sentences(told.lines), shareRow(`${told.address}/`)] : shareRow(`/ipfs/${told.link}`),
      told.private && quiet("Anyone with this link can read all of it, and that cannot be revoked. For a link to one file or folder, use Share… in its row, or dds share."));
    const dismiss = button("Dismiss", () => (this.card.remove(), main.focus({ preventScroll: true })));
    this.card.prepend(el("div", { class: "row top" }, this.card.firstChild, el("div", { class: "actions" }, dismiss)));
    dispatchEvent(new Event("stored"));
  }

  async end() {
    this.stop.abort();
    this.choices.hidden = true;
    const told = this.path ? await askHome(this.path, "DELETE").catch(() => ({})) : {};
    main.focus({ preventScroll: true });
    if (told.state === "stored") return this.stored(told, "Too late to cancel. ");
    if (!this.wasBegun) return this.card.remove();
    this.show("Storing had already started, so nodes may hold some or all of it. If it appears below, you can remove it there.");
    dispatchEvent(new Event("stored"));
  }
}

function dropZone() {
  const chooser = (words, kind) => {
    const input = el("input", { type: "file", hidden: "", [kind]: "" });
    input.onchange = () => {
      if (input.files.length) Upload.of([...input.files].map((file) => ({ file, names: (file.webkitRelativePath || file.name).split("/") })));
      input.value = "";
    };
    return [button(words, () => input.click()), input];
  };
  const zone = el("div", { class: "drop" }, el("p", null, "Drop files or a folder here. You see the price first, and can publish them as a site."),
    el("div", { class: "row" }, chooser("Choose files", "multiple"), chooser("Choose a folder", "webkitdirectory")));
  zone.ondragover = (event) => (event.preventDefault(), zone.classList.add("over"));
  zone.ondragleave = () => zone.classList.remove("over");
  zone.ondrop = (event) => {
    event.preventDefault();
    zone.classList.remove("over");
    const dropped = [...event.dataTransfer.items].filter((item) => item.kind === "file").map((item) => {
      const entry = item.webkitGetAsEntry(), file = item.getAsFile();
      return entry?.isDirectory ? filesBelow(entry) : [{ file, names: [file.name] }];
    });
    if (dropped.length) Promise.all(dropped).then((found) => Upload.of(found.flat()), (error) => uploads.prepend(problem(error)));
  };
  return zone;
}
