// Renewing, removing and rolling back: a dialog shows the gateway's proposal, and nothing changes until it is confirmed (changes.py).

class Change {
  body = el("div");
  status = el("div", { role: "status" });
  cancel = button("Cancel", () => this.dialog.close());
  close = button("Close", () => this.dialog.close());

  // `path`: where to ask for a proposal. `verb`: on the button that confirms it. `query`: sent with the path.
  constructor(title, path, verb = "Confirm", query = {}) {
    Object.assign(this, { title, path, verb, query });
    this.term = ["Renew", "Share"].includes(verb) ? termChoice(() => this.propose()) : null;
    this.choices = el("div", { class: "row", hidden: !this.term && "" }, el("label", null, verb === "Renew" ? "Add " : "Paid for ", this.term));
    this.dialog = el("dialog", { "aria-label": title, onclose: () => this.closed() }, el("h2", { class: "n" }, title), this.choices, this.status, this.body);
    document.body.append(this.dialog);
    this.dialog.showModal();
  }

  // Those that were confirmed before the page was closed or reloaded.
  static async takeUp() {
    for (const told of (await askHome("changes")).changes) new Change(shown(told.title)).follow(told);
  }

  show(lines, ...body) {
    fill(this.status, lines);
    fill(this.body, ...body);
    if (!this.dialog.contains(document.activeElement)) [...this.body.querySelectorAll("button")].at(-1)?.focus();
  }

  async propose() {
    this.forget();
    this.show(quiet("Checking…"), el("progress", { "aria-label": "Checking" }), el("div", { class: "row" }, this.cancel));
    const query = new URLSearchParams({ ...this.query, title: this.title, term: this.term?.value ?? "" });
    const asked = (this.asked = askHome(`${this.path}?${query}`, "POST").catch((error) => ({ state: "failed", error })));
    const told = await asked;
    if (asked === this.asked && this.dialog.open) this.follow(told); // only the last answer matches the choice
  }

  async confirm() {
    const { id, proposal } = this.told;
    this.running((this.told = { id, state: "running" }));
    // If the answer is lost, the gateway knows whether it started.
    const unanswered = (error) => (error.status ? { id, state: "failed", error } : this.told);
    this.follow(await askHome(`changes/${id}/confirm?proposal=${proposal}`, "POST").catch(unanswered));
  }

  running({ phase, done, size }) {
    const words = phase === "compacting" ? "Repacking your other content…" : "Working…";
    this.choices.hidden = true;
    if (!this.bar?.isConnected) this.show("", (this.bar = el("progress", { "aria-label": "Progress" })), el("div", { class: "row" }, this.close));
    if (!this.status.textContent.startsWith(words)) fill(this.status, quiet(`${words} This continues if you close the page.`));
    if (size) this.bar.value = done / size;
  }

  async follow(told) {
    const { id } = told, hasRun = told.state === "running";
    while ((this.told = told).state === "running") {
      this.running(told);
      await pause(PROGRESS_MS);
      told = await askHome(`changes/${id}`).catch((error) => (error.status < 500 ? { id, state: "failed", error } : told));
    }
    if (hasRun || told.state === "done") dispatchEvent(new Event("stored"));
    if (!this.dialog.open) this.dialog.showModal();
    this.choices.hidden = !this.term || told.state === "done";
    const row = (...buttons) => el("div", { class: "row" }, buttons);
    if (told.state === "failed") return this.show("", problem(told.error), row(this.path && button("Try again", () => this.propose()), this.close));
    if (told.state === "done") return this.show(sentences(told.lines), told.link && shareRow(`/ipfs/${told.link}`), row(this.close));
    const changed = told.proposal > 1 && el("p", { class: "warn" }, "The price or the effects have changed, so nothing was done. Check them again.");
    this.show([changed, sentences(told.effects), sentences(told.lines)],
      row(button(this.verb, () => this.confirm(), /^(Remove|Erase|Take down|Block)/.test(this.verb) ? "danger" : "main"), this.cancel));
  }

  forget() {
    if (this.told?.id) askHome(`changes/${this.told.id}`, "DELETE").catch(() => {}); // else the gateway forgets it later
    this.told = null;
  }

  closed() {
    if (this.told?.state === "running" || this.dialog.open) return; // it opens again with the outcome
    this.forget();
    this.dialog.remove();
  }
}

const changeButton = (verb, what, path) => el("button", {
  type: "button", "aria-label": `${verb} ${what}`, onclick: () => new Change(`${verb} ${what}`, path, verb).propose(),
}, verb);
