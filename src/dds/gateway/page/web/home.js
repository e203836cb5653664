// The gateway's own page: opening a link, the home's contents, where a content lies, the network, a node's pay (figures.py).

const NETWORK_MS = 5000;
const CONTENTS_MS = 30_000;
const ROWS_MAX = 200;
const HEALTH = { healthy: ["good", "healthy"], expired: ["warn", "expired"], "at-risk": ["warn", "at risk"], lost: ["bad", "not readable now"],
  "no-manifest": ["bad", "no manifest"], partial: ["warn", "partial"], unknown: ["q", "unknown"] };

const ask = async (path) => (await request(`/page/${path}`)).json();
// As `2027-01-16 14:05 UTC+01:00`, which --at reads in any language and zone.
function timeText(ms) {
  const minutes = -new Date(ms).getTimezoneOffset(), clock = (at) => new Date(at).toISOString().slice(0, 16).split("T");
  return `${clock(ms + 60_000 * minutes).join(" ")} UTC${minutes ? (minutes > 0 ? "+" : "-") + clock(60_000 * Math.abs(minutes))[1] : ""}`;
}
const marked = (kind, words) => el("span", { class: kind }, words);
const sum = (rows, name) => rows.reduce((all, row) => all + (row[name] ?? 0), 0);
const tiles = (...pairs) =>
  el("ul", { class: "cards" }, pairs.filter(Boolean).map(([figure, words]) => el("li", { class: "card" }, el("strong", null, figure), words)));

function byRegion(rows) {
  const regions = [...new Set(rows.map((row) => row.region))].sort();
  return regions.map((region) => [shown(region) || "unknown region", rows.filter((row) => row.region === region)]);
}

// Draws `place` now, and again while it is in view: only when something has changed, and the keyboard stays where it was.
// Returns a function that shows other children in that way.
async function keepDrawn(place, everyMs, make) {
  const said = el("div"), drawn = el("div", null, await make());
  let begun = 0;
  const show = (children) => {
    const made = el("div", null, children), controls = () => [...drawn.querySelectorAll("a, button, input, summary")];
    if (made.isEqualNode(drawn)) return;
    const at = controls().indexOf(document.activeElement);
    fill(drawn, ...made.childNodes);
    controls()[at]?.focus({ preventScroll: true });
  };
  const again = async () => {
    try {
      const turn = ++begun;
      const children = await make();
      if (turn !== begun) return; // a later answer is on its way
      fill(said);
      show(children);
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
  return show;
}

async function drawOpen(place) {
  const field = el("input", { "aria-label": "ContentID or link", placeholder: "bafy… or a link", required: "", autocomplete: "off", spellcheck: "false" });
  const open = (how) => {
    if (!how && !/#|%23/.test(field.value)) return location.assign(`/ipfs/?uri=${encodeURIComponent(field.value)}`);
    const link = readLink(field.value);
    location.assign(how === "where" ? `#/content/${link.content}` : readerAddress(link, link.names));
  };
  fill(place, el("h1", null, "Open a file, a folder or a site"),
    form(open, field, el("button", { class: "main" }, "Open"), el("button", { value: "check" }, "Verify in browser"), el("button", { value: "where" }, "Storage locations")),
    quiet("Open relies on this gateway to verify the data. Verify in browser checks it on your device, which private links always do."),
    aboutCard(await about));
}

function drawSignIn(place, title) {
  const field = el("input", { type: "password", "aria-label": "Token", placeholder: "Token", required: "", autocomplete: "off" });
  const signIn = () => (sessionStorage.setItem("token", encodeURIComponent(field.value.trim())), showAgain());
  fill(place, el("h1", null, title),
    el("p", null, "This page acts for the gateway's account, so it requires the access token. ", el("code", null, "dds gateway token"), " prints it."),
    !isSecureContext && el("p", { class: "warn" }, "This connection is not encrypted: others on the network can read the token and your files."),
    form(signIn, field, el("button", { class: "main" }, "Sign in")));
}

// The gateway words the date, as `dds list` does (stored_until.py).
function termText({ term, stored_text, in_grace, todo }) {
  if (term === "unregistered") return [marked("bad", stored_text), el("div", { class: "q" }, "to keep it: ", el("code", null, todo))];
  if (term === "ended") return marked("bad", stored_text);
  return [in_grace ? marked("warn", stored_text) : stored_text, todo && el("div", { class: "q" }, "ends unless renewed")];
}

const needsCare = (row) => row.health !== "healthy" || ["at-risk", "unreadable"].includes(row.verdict) || row.term === "ended" || row.term === "unregistered" || row.in_grace
  || row.history?.suspicions.length > 0 || !!row.history?.versions[0].partial;
const healthText = ({ health, verdict, weakest_link, live, fragments }) => {
  const isCutOff = weakest_link && verdict !== "safe" && ["healthy", "at-risk"].includes(health);
  const [level, text] = HEALTH[isCutOff ? (verdict === "unreadable" ? "lost" : verdict) : health];
  return [marked(level, text + (live == null ? "" : ` ${live}/${fragments}`)), isCutOff && el("div", { class: "q" }, shown(weakest_link))];
};

function contentRow(row, shared) {
  const name = shown(row.name), { history } = row, path = history ? `histories/${history.id}` : `contents/${row.content}`;
  const share = async () => {
    const { link, opens } = row.private ? await askHome(`links/${row.content}`) : { link: row.content };
    fill(shared, el("div", { class: "card" }, el("b", { class: "n" }, name), shareRow(`/ipfs/${link}`), opens && quiet(shown(opens)))).querySelector("input").focus();
  };
  return [
    [el("a", { href: history ? `#/history/${history.id}` : `#/content/${row.content}` }, name), el("div", { class: "q" }, bytesText(row.size_bytes), row.private && ", private"),
      ...(row.names ?? []).filter((each) => each !== row.name).map((each) => el("div", { class: "q" }, `also ${shown(each)}`)),
      el("div", { class: "q" }, `stored ${history?.versions[0].time ?? timeText(row.put_ms)}`), history && historyFacts(history)],
    healthText(row),
    termText(row),
    row.rent_month ?? "",
    el("div", { class: "actions" },
      el("button", { "aria-label": `Link to ${name}`, onclick: () => share().catch((error) => fill(shared, problem(error))) }, "Link"),
      shareButton(row, name),
      ["paid", "unknown"].includes(row.term) && changeButton("Renew", name, `${path}/renew`),
      changeButton("Remove", name, `${path}/remove`)),
  ];
}

const signedIn = (title, draw) => async (place, what) => {
  if (!token()) return drawSignIn(place, title);
  try {
    await draw(place, what);
  } catch (error) {
    if (error.status !== 401) throw error;
    sessionStorage.removeItem("token");
    drawSignIn(place, title);
    place.append(problem(error));
  }
};

async function drawMine(place) {
  const list = el("div"), shared = el("div");
  await keepDrawn(list, CONTENTS_MS, async () => {
    const [{ contents, histories, beside, objects, size_bytes, rent_month, notes, gateway }, { sites }] = await Promise.all([askHome("contents"), askHome("sites")]);
    publicGateway = gateway;
    const byContent = new Map(contents.map((row) => [row.content, row])), versions = new Set(histories.flatMap((each) => each.versions.map(({ content }) => content)));
    const others = [...contents.filter((row) => !versions.has(row.content)), ...beside].filter((row) => !sites.some((site) => isOfSite(row, site)))
      .concat(histories.map((history) => ({ ...history.summary, history })));
    fill(siteNames, sites.map(({ name }) => el("option", { value: name })));
    const rows = others.sort((one, other) => needsCare(other) - needsCare(one) || other.put_ms - one.put_ms).slice(0, ROWS_MAX).map((row) => contentRow(row, shared));
    return [
      quiet(contents.length ? `${count(objects, "object")}, ${bytesText(size_bytes)}${rent_month ? `, ${rent_month} a month` : ""}` : "Nothing is stored yet."),
      sites.length > 0 && [el("h2", null, "Sites"), ...sites.map((site) => siteCard(site, byContent))],
      rows.length > 0 && [el("h2", null, "Files and folders"), table(["Name", "Health", "Stored until", "Monthly cost", "Actions"], rows)],
      others.length > ROWS_MAX && quiet(`Showing ${ROWS_MAX}: those that need attention, then the newest. dds list shows all.`),
      notes.map((note) => quiet(note)),
    ];
  });
  if (!uploads.firstChild) await Upload.takeUp();
  if (!document.querySelector("dialog")) await Change.takeUp();
  const signOut = () => (sessionStorage.removeItem("token"), location.reload());
  fill(place, el("h1", null, "My content"), dropZone(), uploads, siteNames, shared, list, removedSection(), el("div", { class: "row" }, button("Sign out", signOut)));
}

function segmentView({ id, k, n, live, holders }) {
  const fragment = ({ index, node, label, operator, live }) => {
    const title = `Fragment ${index} on node ${label} of ${shown(operator)}: ${live ? "available" : "missing"}`;
    return el("a", { class: live ? "fragment" : "fragment gone", href: `#/node/${node}`, title, "aria-label": title }, index);
  };
  return el("section", null, el("h2", null, "Segment ", el("code", null, id.slice(0, 12))),
    el("p", { class: live === n ? "good" : live < k ? "bad" : "warn" }, `${live} of ${n} fragments are available; any ${k} restore the data.`),
    el("ul", { class: "cards" }, byRegion(holders).map(([region, here]) => el("li", { class: "card" }, el("div", null, region), here.map(fragment)))));
}

const drawContent = (place, content) => keepDrawn(place, CONTENTS_MS, async () => {
  const found = await ask(`contents/${content}`);
  return [
    el("h1", null, "Storage locations"), el("p", null, el("code", null, content)),
    tiles(
      [bytesText(found.content_bytes), `class ${found.class_name}`],
      [count(found.nodes, "node"), `${count(found.operators, "operator")}, ${count(found.regions, "region")}`],
      found.losses_survived < 0 ? [marked("bad", "Not readable now"), `it needs ${count(-found.losses_survived, "more node")}`]
        : [Math.max(0, found.links_losses_survived), "more can fail, and it stays readable"],
      found.nines !== null && [`${found.nines.toFixed(1)} nines`, "durability over a year"],
      found.stored_text && [found.stored_text, "stored until"],
    ),
    found.room_warning && el("p", { class: "bad" }, found.room_warning),
    found.segments.map(segmentView),
    found.more > 0 && quiet(`Not shown: ${count(found.more, "segment")} at least as healthy as these.`),
  ];
});

const nodeRow = (node) => [
  el("a", { href: `#/node/${node.id}` }, el("code", null, node.label)),
  [node.state === "running" ? marked("good", "online") : marked("bad", node.state),
    node.findings.length > 0 && el("div", { class: VERDICTS[node.verdict][0] }, `${node.verdict}: ${node.findings.join(", ")}`)],
  node.capacity_bytes ? `${bytesText(node.used_bytes ?? 0)} of ${bytesText(node.capacity_bytes)}` : "",
  node.repairs ? marked("warn", `${node.repairs} in progress`) : node.repaired ? `${node.repaired} done` : "",
  [node.pay?.month, node.pay?.missed > 0 && el("div", { class: "warn" }, `missed ${count(node.pay.missed, "audit")}`)],
];

const drawNetwork = (place) => keepDrawn(place, NETWORK_MS, async () => {
  const { name, nodes, more, notes, spaces } = await ask("network"), regions = byRegion(nodes);
  const answering = (some) => `${some.filter((node) => node.state === "running").length} of ${some.length}`;
  return [
    el("h1", null, `Network ${shown(name)}`),
    tiles([answering(nodes), "nodes online"], [regions.length, "regions"], [bytesText(sum(nodes, "used_bytes")), `on disks of ${bytesText(sum(nodes, "capacity_bytes"))}`],
      [sum(nodes, "repairs"), "repairs in progress"], [sum(nodes, "repaired"), "repairs done"]),
    spaces.map((space) => spaceView(space, nodes)),
    [...notes, `Each node's space and repairs below are reported by the node itself.${more ? ` Not queried: ${count(more, "node")}.` : ""}`].map((note) => quiet(note)),
    regions.map(([region, here]) => el("section", null, el("h2", null, `${region}: ${answering(here)} online`),
      table(["Node", "State", "Space", "Repairs", "Monthly earnings"], here.map(nodeRow)))),
  ];
});

async function drawNode(place, node) {
  const { label, earned, totals, events } = await ask(`nodes/${node}`);
  fill(place, el("h1", null, "Node earnings"), el("p", null, el("code", null, label)),
    el("div", { class: "card" }, el("strong", null, earned), "paid out within the history that the ledger host keeps. Nodes collect rent periodically."),
    el("h2", null, "Totals"), table(["Type", "Count", "Amount"], totals),
    el("h2", null, "Recent events"), table(["Epoch", "Event", "Reason", "Amount"], events));
}

const about = ask("about").catch(() => ({}));
about.then(({ uploads: limits, has_node, only_node }) => {
  const offered = { "#/uploads": !!limits, "#/my-node": !!(has_node || only_node) };
  for (const link of document.querySelectorAll("header a")) link.hidden = !(offered[link.hash] ?? !only_node);
});

const VIEWS = new Map(Object.entries({ status: signedIn("Status", drawStatus), mine: signedIn("My content", drawMine), uploads: signedIn("Uploads", drawUploads), history: signedIn("Versions", drawHistory),
  "my-node": signedIn("My node", drawMyNode), network: drawNetwork, content: drawContent, node: drawNode }));

showByAddress(async (place) => {
  if ((await about).only_node) return drawMyNode(place);
  const [, view = "", what = ""] = location.hash.split("/");
  for (const link of document.querySelectorAll("header a")) link.ariaCurrent = link.hash === `#/${view}` ? "page" : null;
  return (VIEWS.get(view) ?? drawOpen)(place, encodeURIComponent(what));
});
