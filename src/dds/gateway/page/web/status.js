// "Status": the answers of `dds status`, which the gateway words (client/checks/summary.py). They name the home's files.

const STATUS_MS = 60_000;
const TOPICS = { until: "Until", room: "Space", nodes: "Nodes", ledger: "Ledger", node: "My node" };
const DATA_STATES = { safe: "good", "at-risk": "warn", unknown: "warn", unreadable: "bad" };
const GRADES = { fail: "bad", warn: "warn" };

function stepView({ grade, found, todo }) {
  const [, words, command] = /^((?:.*: )?)(dds [^;]*)$/s.exec(todo) ?? [null, todo];
  return el("li", null, el("b", { class: GRADES[grade] }, shown(found)), el("div", null, shown(words), command && el("code", null, shown(command))));
}

const drawStatus = (place) => keepDrawn(place, STATUS_MS, async () => {
  const status = await askHome("status"), { data, next } = status;
  return [
    el("h1", null, "Status"),
    data && el("section", { class: "card", "aria-label": "Your data" }, el("strong", { class: DATA_STATES[data.state] }, shown(data.text))),
    el("dl", null, Object.entries(TOPICS).filter(([name]) => status[name]).flatMap(([name, label]) => [el("dt", null, label), el("dd", null, shown(status[name].text))])),
    el("h2", null, "What to do next"),
    next.length ? [el("ol", { class: "steps" }, next.map(stepView)), quiet("Run these commands on the gateway's machine, in its home.")] : quiet("Nothing needs your attention."),
  ];
});
