// "My node": its health, space, earnings, traffic and audits (my_node.py).

const MY_NODE_MS = 60_000;
const MONTHS_PLOTTED = 12;
const VERDICTS = { ok: ["good", "✓", "All is well"], warning: ["warn", "!", "Needs a look"], failing: ["bad", "✕", "Something is wrong"] };
const ASPECTS = { store: "Storing", reach: "Reachable", audits: "Audits", earn: "Earning" };

const sentence = (text) => shown(text[0].toUpperCase() + text.slice(1));
const spanText = (minutes) =>
  minutes < 120 ? count(Math.ceil(minutes), "minute") : minutes < 2880 ? count(Math.floor(minutes / 60), "hour") : count(Math.floor(minutes / 1440), "day");
const legend = (names) => el("div", { class: "legend q" }, names.map(([kind, words]) => el("span", null, el("i", { class: kind }), words)));

// The policy forbids style attributes, but not the style object.
function sized(kind, side, part) {
  const made = el("i", { class: kind });
  made.style[side] = `${(100 * part).toFixed(2)}%`;
  return made;
}

// Stacked bars. `series`: [figure, colour, words]. `textOf(row, figure)` words one figure.
function plot(title, rows, series, textOf) {
  const when = (row) => row.day ?? row.month, total = (row) => series.reduce((all, [name]) => all + Math.max(0, row[name]), 0);
  const top = rows.reduce((one, other) => (total(other) >= total(one) ? other : one));
  const told = (row) => `${when(row)}: ${series.map(([name, , words]) => `${words} ${textOf(row, name)}`).join(", ")}`;
  const most = total(top) ? `Most on ${told(top)}`.replace(" on ", top.day ? " on " : " in ") : "Nothing yet", caption = quiet(most);
  const bar = (row) => el("div", { title: told(row), onpointerenter: () => fill(caption, told(row)) },
    series.map(([name, kind]) => row[name] > 0 && sized(kind, "height", row[name] / total(top))));
  return el("figure", { class: "card" }, el("figcaption", null, el("b", null, title), legend(series.map((each) => each.slice(1)))),
    el("div", { class: "plot", role: "img", "aria-label": `${title}. ${most}` }, rows.map(bar)),
    el("div", { class: "axis q" }, el("span", null, when(rows[0])), rows.length > 1 && el("span", null, when(rows.at(-1)))), caption);
}

const plots = (what, { days, months }, ...how) =>
  el("div", { class: "plots" }, plot(`${what} by day`, days, ...how), plot(`${what} by month`, months.slice(-MONTHS_PLOTTED), ...how));

function verdictCard({ verdict, aspects, problems, warnings, has_alerts, is_paid }) {
  const [kind, , words] = VERDICTS[verdict], shownAspects = Object.entries(aspects).slice(0, is_paid ? undefined : 2);
  const finding = (each) => el("p", null, el("b", { class: each.is_problem ? "bad" : "warn" }, sentence(each.found)), el("br"), shown(each.todo));
  return el("section", { class: "card", "aria-label": "Health", "data-verdict": verdict }, el("strong", { class: kind }, words),
    el("div", { class: "facts" }, shownAspects.map(([name, state]) => marked(VERDICTS[state][0], `${VERDICTS[state][1]} ${ASPECTS[name]}`))),
    [...problems, ...warnings].map(finding),
    !has_alerts && quiet("To be told when this changes: ", el("code", null, "dds alerts --url URL")));
}

function spaceCard({ capacity_bytes, used_bytes, trash_bytes, free_bytes, disks }) {
  const parts = [["first", "used", used_bytes - trash_bytes], ["second", "trash", trash_bytes], ["rest", "free", free_bytes]];
  return el("div", { class: "card" }, el("b", null, `${bytesText(capacity_bytes)} offered`),
    used_bytes !== null && [
      el("div", { class: "gauge" }, parts.map(([kind, , bytes]) => bytes > 0 && sized(kind, "width", bytes / Math.max(capacity_bytes, used_bytes)))),
      legend(parts.map(([kind, words, bytes]) => [kind, `${bytesText(bytes)} ${words}`])),
    ],
    el("details", null, el("summary", null, count(disks.length, "disk")), disks.map((disk) =>
      quiet(el("code", null, shown(disk.path)), disk.free_bytes === null ? ": missing" : `: ${bytesText(disk.free_bytes)} free on the disk`))));
}

const drawMyNode = (place) => keepDrawn(place, MY_NODE_MS, async () => {
  const node = await askHome("node"), { traffic, this_month: month, is_paid } = node;
  const monthRow = (row) => [row.month, row.text.earned, row.text.penalties, bytesText(row.sent_bytes), bytesText(row.received_bytes),
    `${row.audits_passed} of ${row.audits_passed + row.audits_missed}`];
  return [
    el("h1", null, "My node"),
    quiet(el("code", { title: node.id }, node.label), ` on ${shown(node.network)}`,
      node.version && `, version ${node.version}, running for ${spanText(node.uptime_s / 60)}`),
    verdictCard(node),
    el("h2", null, "Space"), spaceCard(node),
    is_paid && [
      el("h2", null, "Earnings"), node.problem && el("p", { class: "warn" }, sentence(node.problem)),
      tiles([month.text.earned, "received this month"], !node.problem && [node.text.uncollected, "earned, not yet collected"],
        !node.problem && [node.text.estimate, "estimate for this month"], [node.total.text.earned, `in all, since ${node.since}`]),
      plots("Earnings", node, [["storage", "first", "storage"], ["reads", "second", "reads"], ["other", "third", "other"]], (row, name) => row.text[name]),
    ],
    el("h2", null, "Traffic"),
    el("p", null, `${bytesText(traffic.used_bytes)} since ${traffic.since}, ${traffic.cap_bytes ? `of a monthly cap of ${bytesText(traffic.cap_bytes)}` : "without a monthly cap"}.`),
    plots("Traffic", node, [["received_bytes", "first", "received"], ["sent_bytes", "second", "sent"]], (row, name) => bytesText(row[name])),
    is_paid && [
      el("h2", null, "Audits and standing"),
      plots("Audits", node, [["audits_passed", "passed", "passed"], ["audits_missed", "missed", "missed"]], (row, name) => row[name]),
      el("dl", null, node.standing.map(([name, text]) => [el("dt", null, name), el("dd", null, shown(text))]).flat()),
      el("h2", null, "Months"), table(["Month", "Earned", "Penalties", "Sent", "Received", "Audits passed"], node.months.map(monthRow).reverse()),
    ],
    quiet("Days and months are in UTC."),
  ];
});
