// The network's space: what each disk holds, could hold and cannot use (protocol/space_report.py).

const DISKS_DRAWN_MAX = 100;
const DISK_PARTS = [["first", "used"], ["passed", "usable"], ["rest", "not usable"]];

function diskBar(disk, name, largest) {
  const used = Math.min(disk.used_bytes, disk.size_bytes), parts = [used, disk.usable_bytes - used, disk.size_bytes - disk.usable_bytes];
  const told = parts.map((bytes, at) => `${bytesText(bytes)} ${DISK_PARTS[at][1]}`).join(", ");
  const gauge = el("div", { class: "gauge", role: "img", "aria-label": told, title: told },
    parts.map((bytes, at) => bytes > 0 && sized(DISK_PARTS[at][0], "width", bytes / disk.size_bytes)));
  gauge.style.width = `${(100 * disk.size_bytes / largest).toFixed(2)}%`;
  return el("li", null, el("a", { href: `#/node/${disk.node}` }, el("code", null, name)), el("div", null, gauge),
    el("span", { class: "q" }, `${bytesText(disk.usable_bytes)} of ${bytesText(disk.size_bytes)}`, disk.is_limiting && [" ", marked("warn", "limit")],
      !disk.is_online && [" ", marked("bad", "offline")]));
}

function spaceView(space, nodes) {
  const names = new Map(nodes.map((node) => [node.id, node.label])), { disks, text } = space;
  const bar = (disk) => diskBar(disk, names.get(disk.node) ?? disk.node.slice(0, 12), disks[0].size_bytes);
  return el("section", { "data-space": space.role }, el("h2", null, space.role === "asn" ? "Archive space" : "Space"),
    space.findings.map((each) => el("p", { class: each.is_problem ? "bad" : "warn" }, sentence(each.found))),
    tiles([bytesText(space.used_bytes), `of content stored; ${bytesText(space.usable_bytes)} fit`],
      space.safe_bytes === null ? ["No spare node", "a repair waits for a new one"] : [bytesText(space.safe_bytes), "more fit with room for a repair"],
      [space.geometry, `default geometry, ${space.nines.toFixed(1)} nines`],
      ...space.additions.map((each) => [`+${bytesText(each.adds_bytes)}`, `with one more disk of ${bytesText(each.size_bytes)}`])),
    el("figure", { class: "card" }, el("figcaption", null, el("b", null, "Disks"), legend(DISK_PARTS)),
      el("ul", { class: "disks" }, disks.slice(0, DISKS_DRAWN_MAX).map(bar)),
      disks.length > DISKS_DRAWN_MAX && quiet(`Not shown: ${count(disks.length - DISKS_DRAWN_MAX, "smaller disk")}.`),
      quiet(`Limit: ${shown(text.limit)}. The bars count fragments, including parity.`)));
}
