// The home's sites: address, DNSLink record and history (sites.py). `rows`: the home's contents by ContentID.

const unfolded = new Set(); // the sites whose details stay open when the list is drawn again

function versionRow(site, version, rows) {
  const { number, content, restores } = version, row = rows.get(content), isShown = content === site.versions[0].content;
  return [
    [el("a", { href: `/ipfs/${content}`, target: "_blank" }, `Version ${number}`), version === site.versions[0] && marked("good", " current"),
      el("div", { class: "q" }, bytesText(version.size_bytes), restores > 0 && `, rollback to ${restores}`)],
    version.time,
    row ? el("a", { href: `#/content/${content}` }, healthText(row)) : marked("q", "not in this home"),
    row ? termText(row) : "",
    isShown ? "" : el("div", { class: "actions" },
      changeButton("Roll back", `${site.name} to version ${number}`, `sites/${site.name}/rollback/${number}`),
      row && changeButton("Remove", `version ${number} of ${site.name}`, `contents/${content}/remove`)),
  ];
}

function siteCard(site, rows) {
  const { name, path, versions } = site;
  const needed = [versions[0]?.content, ...site.anchors].map((content) => rows.get(content)).filter(Boolean);
  const worst = needed.find(needsCare) ?? needed[0];
  const first = needed.toSorted((one, other) => one.stored_until_ms - other.stored_until_ms)[0];
  const folded = (words, ...children) => {
    const key = `${name} ${words}`, ontoggle = ({ target }) => (target.open ? unfolded.add(key) : unfolded.delete(key));
    return el("details", { open: unfolded.has(key) && "", ontoggle }, el("summary", null, words), ...children);
  };
  return el("section", { class: "card", "aria-label": `Site ${name}` },
    el("div", { class: "row top" }, el("h3", { class: "n" }, name), el("div", { class: "actions" },
      path && first?.term !== "none" && changeButton("Renew", `site ${name}`, `sites/${name}/renew`), changeButton("Remove", `site ${name}`, `sites/${name}/remove`))),
    site.error ? problem(site.error) : [
      el("div", { class: "facts" }, el("div", null, `Version ${versions[0].number}`),
        !rows.has(versions[0].content) ? marked("warn", "this home does not pay for it") : worst && healthText(worst),
        first && el("div", null, first.term === "paid" && "stored until ", termText(first)), site.build_key && el("div", null, "has a build key")),
      shareRow(`${path}/`, `Address of ${name}`),
      folded("History", table(["Version", "Published", "Health", "Stored until", "Actions"], versions.map((each) => versionRow(site, each, rows))),
        quiet(`The site keeps ${count(site.keep, "version")}. Anyone with the address can read them.`)),
      folded("Use your own domain", el("p", null, "Point the domain to a gateway, and add this TXT record at ", el("code", null, "_dnslink.YOUR-DOMAIN"), ":"),
        copyRow(`dnslink=${path}`, `DNSLink record of ${name}`)),
    ]);
}

// Whether a site's card shows this row, so that the list of content need not.
const isOfSite = (row, { name, path, anchors, versions }) =>
  path && (anchors.includes(row.content) || (row.name === `site/${name}` && versions.some(({ content }) => content === row.content)));
