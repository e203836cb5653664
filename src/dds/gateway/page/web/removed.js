// What was removed and can still come back (actions.py). It is loaded when its section is opened.

function removedRow({ content, title, size_bytes, erased, put_ms, removed_ms, until_ms }) {
  return [
    [shown(title), el("div", { class: "q" }, bytesText(size_bytes), `, stored ${timeText(put_ms)}`)],
    timeText(removed_ms),
    until_ms ? timeText(until_ms) : "",
    changeButton("Restore", shown(title), `contents/${content}/${erased ? "restore-erased" : "restore"}`),
  ];
}

function removedSection() {
  const place = el("div");
  const draw = () => keepDrawn(place, CONTENTS_MS, async () => {
    const { removed, more, notes } = await askHome("removed");
    return [
      removed.length ? table(["Name", "Removed", "Restorable until", "Actions"], removed.map(removedRow)) : quiet("There is no removed object to restore."),
      more > 0 && quiet(`Not shown: ${count(more, "earlier removal")}. dds list --removed shows all.`),
      notes.map((note) => quiet(note)),
    ];
  }).catch((error) => fill(place, problem(error)));
  const time = el("input", { type: "datetime-local", step: "1", required: "" });
  const goBack = () => {
    const written = `${time.value.replace("T", " ")} ${timeText(new Date(time.value).getTime()).split(" ")[2]}`;
    new Change(`Go back to ${written}`, "times/restore", "Restore", { at: written }).propose();
  };
  return el("details", { ontoggle: () => place.firstChild || draw() }, el("summary", null, "Recently removed"), place,
    form(goBack, el("label", null, "Undo removals, and roll back sites and buckets, to ", time), el("button", null, "Go back")));
}
