// Sharing one file or folder of private content (shares.py): choose it here, and then accept the quote (changes.js).

function chooseShare(name, content) {
  const field = el("input", { "aria-label": "Path", placeholder: "all of it", autocomplete: "off", spellcheck: "false" });
  const list = el("div");
  const dialog = el("dialog", { "aria-label": `Share from ${name}`, onclose: () => dialog.remove() });
  const open = async (names) => {
    const path = (field.value = names.join("/"));
    const choice = (words, to) => el("li", null, button(words, () => open(to)));
    fill(list, quiet("Loading…"));
    const { entries = [], has_more, error } = await askHome(`entries/${content}?${new URLSearchParams({ path })}`).catch((error) => ({ error }));
    if (field.value !== path && list.querySelector("ul")) return; // a later answer is shown
    fill(list, error && problem(error),
      el("ul", { class: "choices" }, names.length > 0 && choice("Back", names.slice(0, -1)),
        entries.map((entry) => choice(shown(entry.name) + (entry.is_folder ? "/" : ""), [...names, entry.name]))),
      has_more && quiet("This folder has more entries. Type the path of one that is not shown."));
    if (names.length) field.focus();
  };
  const propose = () => {
    dialog.close();
    const title = `Share ${[name, shown(field.value)].filter(Boolean).join("/")}`;
    new Change(title, `contents/${content}/share`, "Share", { path: field.value }).propose();
  };
  fill(dialog, el("h2", { class: "n" }, `Share from ${name}`), quiet("Choose a file or folder. The link will open only that."),
    form(propose, field, el("button", { class: "main" }, "Continue"), button("Cancel", () => dialog.close())), list);
  document.body.append(dialog);
  dialog.showModal();
  open([]);
}

// For a row of the list. Removing a share would leave its link working for two weeks, so it can be erased too.
function shareButton(row, name) {
  if (row.is_share) return changeButton("Erase", name, `contents/${row.content}/erase`);
  return row.private && el("button", { type: "button", "aria-label": `Share from ${name}`, onclick: () => chooseShare(name, row.content) }, "Share…");
}
