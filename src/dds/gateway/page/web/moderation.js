// Users' uploads: what visitors are told about them, and the operator's view of them (moderation.py).

const PREVIEW_BYTES_MAX = 20 << 20;
const TEXT_BYTES_MAX = 4 << 10;

function aboutCard({ name, contact, only_own, uploads: limits }) {
  if (!(name || contact || only_own || limits)) return "";
  return el("section", { class: "card", "aria-label": "About this server" }, el("h3", { class: "n" }, shown(name) || "This server"),
    only_own && el("p", null, `It serves only the content of chosen publishers${limits ? " and its users' uploads" : ""}.`),
    limits && [
      el("p", null, `${limits.is_open ? "Anyone" : "Admitted users"} can upload with a Blossom app, at `, el("code", null, location.origin),
        `: ${limits.types.join(", ") || "any file"}, up to ${bytesText(limits.blob_bytes_max)} each and ${bytesText(limits.key_bytes_max)} for each user.`),
      el("p", { class: "warn" }, "Uploads are public, and keep their metadata, such as where a photo was taken. Anyone can list a user's uploads."),
    ],
    contact && el("p", null, "Contact and abuse reports: ", el("b", { class: "n" }, shown(contact))));
}

function preview({ sha256, type, size }) {
  const src = `/${sha256}`, [kind] = type.split("/"), plain = el("div", { class: "preview q" }, "No preview");
  if (kind === "video" || kind === "audio") return el("video", { class: "preview", src, controls: "", preload: "none" });
  if ((kind === "text" || type.startsWith("application/json")) && size <= TEXT_BYTES_MAX) {
    fetch(src).then(async (response) => response.ok && fill(plain, el("code", null, shown(await response.text())))).catch(() => {});
  }
  if (kind !== "image" || size > PREVIEW_BYTES_MAX) return plain;
  return el("img", { class: "preview", src, alt: "Preview", loading: "lazy", onerror: ({ target }) => target.replaceWith(plain) });
}

function uploadCard(upload) {
  const { sha256, owner } = upload, blob = sha256.slice(0, 12), key = owner.startsWith("k") ? owner : owner.slice(0, 12);
  return el("li", { class: "card" }, preview(upload),
    el("div", null, el("a", { href: `/${sha256}`, target: "_blank" }, el("code", null, blob)), `, ${bytesText(upload.size)}`),
    el("div", { class: "q" }, upload.type), el("div", { class: "q" }, timeText(1000 * upload.uploaded)),
    el("div", null, "by ", el("a", { href: `#/uploads/${owner}`, title: owner }, el("code", null, key)), upload.blocked && marked("bad", " blocked")),
    el("div", { class: "actions" }, changeButton("Take down", blob, `blobs/${sha256}/take-down`),
      !upload.blocked && changeButton("Block", `key ${key}`, `keys/${owner}/block`),
      changeButton("Block and erase", `key ${key}`, `keys/${owner}/block-and-erase`)));
}

async function drawUploads(place) {
  const query = decoded(location.hash.split("/")[2] ?? ""), list = el("div");
  const field = el("input", { "aria-label": "Link or key", placeholder: "A link, a SHA-256 or a user's key or address", value: query, autocomplete: "off", spellcheck: "false" });
  const find = () => location.assign(`#/uploads/${encodeURIComponent(field.value.trim())}`);
  await keepDrawn(list, CONTENTS_MS, async () => {
    const { uploads: found, state, objects, used_bytes } = await askHome(`blobs?q=${encodeURIComponent(query)}`);
    return [
      !query && quiet(`${count(objects, "object")}, ${bytesText(used_bytes)}. The newest come first.`),
      query && (state || !found.length) && el("p", { role: "status" }, state ? `This was ${state}.` : "No upload here matches."),
      el("ul", { class: "cards uploads" }, found.map(uploadCard)),
    ];
  }).catch((error) => (error.status === 400 ? fill(list, problem(error)) : Promise.reject(error)));
  fill(place, el("h1", null, "Uploads"), form(find, field, el("button", { class: "main" }, "Find")), list);
}
