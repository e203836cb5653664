// The versions of a file or folder, with what each changed (histories.py). The list of content has one row for them all.

const VERSIONS_SHOWN = 24; // at first, and more with each press of the button

function historyFacts({ id, versions, suspicions }) {
  return [
    el("div", null, el("a", { href: `#/history/${id}` }, count(versions.length, "version"))),
    suspicions.length > 0 && el("div", { class: "bad" }, `has ${suspicions.length > 1 ? count(suspicions.length, "suspicious version") : "a suspicious version"}`),
    !!versions[0].partial && el("div", { class: "bad" }, "the newest version is partial"),
  ];
}

function changeText(compared) {
  if (!compared) return marked("q", "Comparing…");
  const { change, changes, problem: why } = compared;
  if (change === "unknown") return [marked("warn", "unknown"), el("div", { class: "q" }, shown(why))];
  if (change === "oldest") return "oldest version";
  if (!changes) return change === "metadata" ? "only its date or mode" : "changed";
  const kinds = { added: "added", changed: "changed", removed: "removed", metadata: "with a new date or mode" };
  const counts = Object.keys(kinds).filter((kind) => changes[kind]).map((kind) => `${changes[kind].toLocaleString("en")} ${kinds[kind]}`);
  const hasMore = Object.keys(kinds).reduce((all, kind) => all + changes[kind], 0) > changes.examples.length;
  return [counts.length ? (changes.is_exact ? "" : "about ") + counts.join(", ") : "no file differs",
    changes.examples.length > 0 && el("div", { class: "q" }, changes.examples.map(shown).join(", "), hasMore && ", …")];
}

// A private version opens with its key, which the page asks for only now.
async function openVersion(row) {
  location.assign(row.private ? readerAddress(readLink((await askHome(`links/${row.content}`)).link)) : `/ipfs/${row.content}`);
}

function historyVersionRow(history, version, row, compared, said) {
  const what = `${shown(history.label)} of ${version.time}`;
  return [
    [version.time, version === history.versions[0] && marked("good", " newest"),
      compared?.size_bytes != null && el("div", { class: "q" }, bytesText(compared.size_bytes), compared.kind === "directory" && compared.files > 0 && `, ${count(compared.files, "file")}`)],
    [changeText(compared), version.doubt && el("div", { class: "bad" }, `Suspicious: ${shown(version.doubt)}`),
      !version.doubt.includes(version.partial) && el("div", { class: "bad" }, `Partial: ${shown(version.partial)}`)],
    row ? el("a", { href: `#/content/${row.content}` }, healthText(row)) : "",
    row ? termText(row) : "",
    el("div", { class: "actions" },
      row && el("button", { type: "button", "aria-label": `Open ${what}`, onclick: () => openVersion(row).catch((error) => fill(said, problem(error))) }, "Open"),
      row && shareButton(row, what),
      changeButton("Remove", what, `histories/${history.id}/${version.put_ms}/remove`)),
  ];
}

function doubtCards({ id, label, suspicions }) {
  const card = ({ put_ms, time, why, good_time }) => el("div", { class: "card", role: "alert" },
    el("p", { class: "bad" }, `The version of ${time} is suspicious: ${shown(why)}.`),
    el("div", { class: "row" }, changeButton("Accept", `the changes of ${shown(label)} of ${time}`, `histories/${id}/${put_ms}/accept`),
      good_time && marked("q", `Until you accept the change, retention keeps the version of ${good_time}.`)));
  return [...suspicions.map(card),
    suspicions.length > 1 && el("div", { class: "row" }, changeButton("Accept all", `suspicious versions of ${shown(label)}`, `histories/${id}/accept`))];
}

async function drawHistory(place, id) {
  const list = el("div", { class: "versions" }), said = el("div"), comparisons = new Map();
  let listing, limit = VERSIONS_SHOWN, isComparing = false;
  const history = () => listing.histories.find((each) => each.id === id);
  // A comparison holds as long as the version before stays the same.
  const keyOf = (versions, at) => `${versions[at].put_ms} ${versions[at + 1]?.put_ms}`;
  const draw = () => {
    if (!history()) return [el("h1", null, "Versions"), quiet("This name now has at most one version. ", el("a", { href: "#/mine" }, "My content"), " lists it.")];
    const { label, path, versions } = history(), rows = new Map(listing.contents.map((row) => [row.content, row]));
    const cells = (version, at) => historyVersionRow(history(), version, rows.get(version.content), comparisons.get(keyOf(versions, at)), said);
    return [
      el("h1", { class: "n" }, shown(label)), quiet(count(versions.length, "version"), path && `, last stored from ${shown(path)}`), ...doubtCards(history()),
      table(["Version", "Changes", "Health", "Stored until", "Actions"], versions.slice(0, limit).map(cells)),
      versions.length > limit && el("div", { class: "row" }, button("Show older versions", () => ((limit += VERSIONS_SHOWN), show(draw()), compare()))),
    ];
  };
  const compare = async () => {
    if (isComparing) return;
    isComparing = true;
    const missing = () => history()?.versions.slice(0, limit).findIndex((_, at) => !comparisons.has(keyOf(history().versions, at))) ?? -1;
    while (list.isConnected && missing() >= 0) {
      const { versions } = history(), first = missing();
      const failed = (error) => ({ versions: [{ change: "unknown", problem: error.message }] });
      const answer = await askHome(`histories/${id}/${versions[first].put_ms}`).catch(failed);
      answer.versions.forEach((each, at) => versions[first + at] && comparisons.set(keyOf(versions, first + at), each));
      show(draw());
    }
    isComparing = false;
  };
  const show = await keepDrawn(list, CONTENTS_MS, async () => {
    listing = await askHome("contents");
    publicGateway = listing.gateway;
    compare();
    return draw();
  });
  if (!document.querySelector("dialog")) await Change.takeUp();
  fill(place, list, said);
  compare();
}
