// The gateway's own page: opening a link, the home's contents, where a content lies, the network, a node's pay (figures.py).

const NETWORK_MS = 5000;
const CONTENTS_MS = 30_000;
const ROWS_MAX = 200;
const HEALTH = { healthy: ["good", "healthy"], "at-risk": ["warn", "at risk"], lost: ["bad", "lost"],
  "no-manifest": ["bad", "no manifest"], partial: ["warn", "partial"], unknown: ["q", "not known"] };

const ask = async (path) => (await request(`/page/${path}`)).json();
const dateText = (ms) => new Date(ms).toLocaleDateString(undefined, { dateStyle: "medium" });
const marked = (kind, words) => el("span", { class: kind }, words);
const sum = (rows, name) => rows.reduce((all, row) => all + (row[name] ?? 0), 0);
const tiles = (...pairs) =>
  el("ul", { class: "cards" }, pairs.filter(Boolean).map(([figure, words]) => el("li", { class: "card" }, el("strong", null, figure), words)));

function byRegion(rows) {
  const regions = [...new Set(rows.map((row) => row.region))].sort();
  return regions.map((region) => [shown(region) || "region not known", rows.filter((row) => row.region === region)]);
}

// Draws `place` now, and again while it is in view: only when something has changed, and the keyboard stays where it was.
async function keepDrawn(place, everyMs, make) {
  const said = el("div"), drawn = el("div", null, await make());
  const again = async () => {
    try {
      const made = el("div", null, await make()), controls = () => [...drawn.querySelectorAll("a, button")];
      fill(said);
      if (made.isEqualNode(drawn)) return;
      const at = controls().indexOf(document.activeElement);
      fill(drawn, ...made.childNodes);
      controls()[at]?.focus({ preventScroll: true });
    } catch (error) {
      fill(said, problem(error));
    }
  };
  fill(place, said, drawn);
  addEventListener("stored", again);
  (async () => {
    while ((await pause(everyMs), place.isConnected)) if (!document.hidden) await again();
    removeEventListener("stored", again);
  })();
}

function drawOpen(place) {
  const field = el("input", { "aria-label": "ContentID or link", placeholder: "bafy… or a link", required: "", autocomplete: "off", spellcheck: "false" });
  const open = (how) => {
    if (!how && !/#|%23/.test(field.value)) return location.assign(`/ipfs/?uri=${encodeURIComponent(field.value)}`);
    const link = readLink(field.value);
    location.assign(how === "where" ? `#/content/${link.content}` : readerAddress(link, link.names));
  };
  fill(place, el("h1", null, "Open a file, a folder or a site"),
    form(open, field, el("button", { class: "main" }, "Open"), el("button", { value: "check" }, "Check it here"), el("button", { value: "where" }, "Where it lies")),
    quiet("Open trusts this gateway, which checks every byte. Check it here has your browser do so itself, as it always does for a private link."));
}

function drawSignIn(place) {
  const field = el("input", { type: "password", "aria-label": "Token", placeholder: "Token", required: "", autocomplete: "off" });
  const signIn = () => (sessionStorage.setItem("token", encodeURIComponent(field.value.trim())), showAgain());
  fill(place, el("h1", null, "My content"),
    el("p", null, "Storing spends the money of this gateway's home, so it takes the home's token. ", el("code", null, "dds gateway token"), " prints it."),
    !isSecureContext && el("p", { class: "warn" }, "This connection is not encrypted: others on the way can read the token and your files."),
    form(signIn, field, el("button", { class: "main" }, "Sign in")));
}

function termText(row) {
  if (row.term === "none") return "no end";
  const date = row.paid_until_ms ? dateText(row.paid_until_ms) : "not known";
  if (row.term === "unregistered") return [marked("bad", "not on the ledger"), el("div", { class: "q" }, "to keep it: ", el("code", null, row.todo))];
  if (row.term === "ended") return marked("bad", `ended: ${date}`);
  if (row.renews) return [date, el("div", { class: "q" }, "renews itself")];
  return [row.in_grace ? marked("warn", `in grace until ${date}`) : date, row.todo && el("div", { class: "q" }, "to keep it: ", el("code", null, row.todo))];
}

function contentRow(row, shared) {
  const [kind, health] = HEALTH[row.health], name = shown(row.name);
  const share = async () => {
    const link = row.private ? (await askHome(`links/${row.content}`)).link : row.content;
    fill(shared, el("div", { class: "card" }, el("b", { class: "n" }, name), shareRow(link))).querySelector("input").focus();
  };
  return [
    [el("a", { href: `#/content/${row.content}` }, name), el("div", { class: "q" }, bytesText(row.size_bytes), row.private && ", private"),
      el("div", { class: "q" }, `put ${new Date(row.put_ms).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "short" })}`)],
    marked(kind, health + (row.live == null ? "" : ` ${row.live}/${row.fragments}`)),
    termText(row),
    row.rent_month ?? "",
    el("button", { "aria-label": `Link to ${name}`, onclick: () => share().catch((error) => fill(shared, problem(error))) }, "Link"),
  ];
}

async function drawMine(place) {
  if (!token()) return drawSignIn(place);
  const list = el("div"), shared = el("div");
  const needsCare = (row) => row.health !== "healthy" || row.term === "ended" || row.term === "unregistered" || row.in_grace;
  try {
    await keepDrawn(list, CONTENTS_MS, async () => {
      const { contents, size_bytes, rent_month, notes } = await askHome("contents");
      const rows = contents.sort((one, other) => needsCare(other) - needsCare(one)).slice(0, ROWS_MAX).map((row) => contentRow(row, shared));
      return [
        quiet(rows.length ? `${count(contents.length, "content")}, ${bytesText(size_bytes)}${rent_month ? `, ${rent_month} a month` : ""}` : "Nothing yet."),
        rows.length > 0 && table(["Name", "Health", "Paid until", "Price a month", "Share"], rows),
        contents.length > ROWS_MAX && quiet(`These are the ${ROWS_MAX} that need care or are newest; dds list shows all.`),
        notes.map((note) => quiet(note)),
      ];
    });
  } catch (error) {
    if (error.status !== 401) throw error;
    sessionStorage.removeItem("token");
    drawSignIn(place);
    return place.append(problem(error));
  }
  if (!uploads.firstChild) await Upload.takeUp();
  const signOut = () => (sessionStorage.removeItem("token"), location.reload());
  fill(place, el("h1", null, "My content"), dropZone(), uploads, el("h2", null, "Stored"), shared, list, el("div", { class: "row" }, button("Sign out", signOut)));
}

function segmentView({ id, k, n, live, holders }) {
  const fragment = ({ index, node, operator, live }) => {
    const title = `Fragment ${index} on node ${node.slice(0, 12)} of ${shown(operator)}: ${live ? "there" : "missing"}`;
    return el("a", { class: live ? "fragment" : "fragment gone", href: `#/node/${node}`, title, "aria-label": title }, index);
  };
  return el("section", null, el("h2", null, "Segment ", el("code", null, id.slice(0, 12))),
    el("p", { class: live === n ? "good" : live < k ? "bad" : "warn" }, `${live} of ${n} fragments are there; any ${k} give it back.`),
    el("ul", { class: "cards" }, byRegion(holders).map(([region, here]) => el("li", { class: "card" }, el("div", null, region), here.map(fragment)))));
}

const drawContent = (place, content) => keepDrawn(place, CONTENTS_MS, async () => {
  const found = await ask(`contents/${content}`);
  return [
    el("h1", null, "Where it lies"), el("p", null, el("code", null, content)),
    tiles(
      [bytesText(found.content_bytes), `class ${found.class_name}`],
      [count(found.nodes, "node"), `${count(found.operators, "operator")}, ${count(found.regions, "region")}`],
      [Math.max(0, found.losses_survived), "more of them may be lost"],
      found.paid_until_ms && [dateText(found.paid_until_ms), found.term === "ended" ? "its term ended" : "paid until"],
    ),
    found.segments.map(segmentView),
    found.more > 0 && quiet(`${count(found.more, "segment")} more, none worse off than these.`),
  ];
});

const nodeRow = (node) => [
  el("a", { href: `#/node/${node.id}` }, el("code", null, node.name)),
  node.state === "running" ? marked("good", "answers") : marked("bad", node.state),
  node.capacity_bytes ? `${bytesText(node.used_bytes ?? 0)} of ${bytesText(node.capacity_bytes)}` : "",
  node.repairs ? marked("warn", `${node.repairs} under way`) : node.repaired ? `${node.repaired} done` : "",
  [node.pay?.month, node.pay?.missed > 0 && el("div", { class: "warn" }, `missed ${count(node.pay.missed, "audit")}`)],
];

const drawNetwork = (place) => keepDrawn(place, NETWORK_MS, async () => {
  const { name, nodes, more, notes } = await ask("network"), regions = byRegion(nodes);
  const answering = (some) => `${some.filter((node) => node.state === "running").length} of ${some.length}`;
  return [
    el("h1", null, `Network ${shown(name)}`),
    tiles([answering(nodes), "nodes answer"], [regions.length, "regions"], [bytesText(sum(nodes, "used_bytes")), `used of ${bytesText(sum(nodes, "capacity_bytes"))}`],
      [sum(nodes, "repairs"), "repairs under way"], [sum(nodes, "repaired"), "repairs done"]),
    [...notes, `Space and repairs are what nodes say of themselves.${more ? ` ${count(more, "node")} more were not asked.` : ""}`].map((note) => quiet(note)),
    regions.map(([region, here]) => el("section", null, el("h2", null, `${region}: ${answering(here)} answer`),
      table(["Node", "State", "Space", "Repairs", "Earns a month"], here.map(nodeRow)))),
  ];
});

async function drawNode(place, node) {
  const { earned, totals, events } = await ask(`nodes/${node}`);
  fill(place, el("h1", null, "What a node earned"), el("p", null, el("code", null, node)),
    el("div", { class: "card" }, el("strong", null, earned), "paid out, as far back as the ledger's host keeps events. A node collects its rent now and then."),
    el("h2", null, "In all"), table(["For what", "Times", "Amount"], totals),
    el("h2", null, "Lately"), table(["Epoch", "What", "Why", "Amount"], events));
}

const VIEWS = new Map(Object.entries({ mine: drawMine, network: drawNetwork, content: drawContent, node: drawNode }));

showByAddress((place) => {
  const [, view = "", what = ""] = location.hash.split("/");
  for (const link of document.querySelectorAll("header a")) link.ariaCurrent = link.hash === `#/${view}` ? "page" : null;
  return (VIEWS.get(view) ?? drawOpen)(place, encodeURIComponent(what));
});
