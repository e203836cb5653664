"""A Hugo blog outlives its creator's machine, six nodes and the ledger; the key backup alone continues it. Needs `hugo`."""

from __future__ import annotations

import json
import os
import shutil
import time
from pathlib import Path
from typing import Any, Final

from lab.checks import expect, store
from lab.community import found
from lab.ledgers import status
from lab.network import Host, Lab, Link, wait_for

NODES: Final = 22  # a publication needs 16 after six have stopped
STOPPED: Final = 6
TTL_S: Final = 20
PHOTO_BYTES: Final = 150_000
GATEWAY_START_S: Final = 120
HUGO_FILES: Final = {
    "hugo.toml": 'title = "Field notes"\nbaseURL = "/"\nrelativeURLs = true\n',
    "layouts/_default/list.html": '{{ range .Site.RegularPages }}<a href="{{ .RelPermalink }}">{{ .Title }}</a>{{ end }}',
    "layouts/_default/single.html": '<h1>{{ .Title }}</h1>{{ .Content }}<img src="photo.jpg">',
}
DIFFERING: Final = """
import pathlib, sys, urllib.request
address, site = sys.argv[1], pathlib.Path(sys.argv[2])
for file in filter(pathlib.Path.is_file, sorted(site.rglob("*"))):
    path = file.relative_to(site).as_posix().removesuffix("index.html")
    if urllib.request.urlopen(f"http://127.0.0.1:8080{address}/{path}").read() != file.read_bytes():
        sys.exit(f"/{path} differs")
"""


def run(lab: Lab) -> None:
    community = found(lab, NODES)
    founder, sources = community.nodes[0], lab.directory / "sources"  # the blog's sources are in version control
    ann = community.creator("ann", Link(up_mbit=8, down_mbit=32, rtt_ms=40))
    (lab.directory / "passphrase").write_text("correct horse battery staple\n")
    backup, passphrase = lab.directory / "keys.age", ("--passphrase-file", lab.directory / "passphrase")
    ann.dds("key", "backup", backup, *passphrase)
    store(ann, "--private")
    for number in (1, 2):
        published = _publish_post(ann, sources, number, "--ttl", f"{TTL_S}s")
    address, listed, links = published["address"], _listed(ann), ann.json("key", "list")
    holders = [each["node"] for each in ann.json("stat", published["content"])["segments"][0]["holders"]]
    lab.say(f"published version {published['version']} at {address}")

    ann.power_off()
    shutil.rmtree(ann.directory)
    by_id = {json.loads((host.home / "node" / "state.json").read_text())["id"]: host for host in community.nodes[1:]}
    for host in [founder, *(by_id[each] for each in holders if each in by_id)][:STOPPED]:
        host.power_off()
    bob = community.stranger("bob", Link())
    bob.start("dds", "gateway", "run")
    wait_for("the gateway", lambda: "8080" in bob.run("ss", "-ltn").stdout, GATEWAY_START_S)
    bob.run("python", "-c", DIFFERING, address, sources / "public")
    lab.say("the creator's machine is deleted, the ledger and six nodes are off; a stranger's gateway serves every page")

    founder.power_on()
    founder.start("dds", "ledger", "run")
    wait_for("the ledger", lambda: status(founder).get("height"))
    laptop = lab.host("laptop", Link(up_mbit=8, down_mbit=32, rtt_ms=40))
    laptop.dds("key", "restore", backup, *passphrase)
    expect(_listed(laptop) == listed, f"the restored home to list {listed}")
    expect(laptop.json("key", "list") == links, "the private link to be restored")
    lab.say(f"the ledger is back; a new machine with only the key backup lists all {len(listed)} objects")

    bob.run("python", "-c", DIFFERING, address, sources / "public")  # the gateway now caches the old record
    published = _publish_post(laptop, sources, 3)
    expect((published["address"], published["version"]) == (address, 3), f"version 3 at the same address: {published}")
    time.sleep(TTL_S)
    bob.run("python", "-c", DIFFERING, address, sources / "public")
    lab.say(f"it has published version 3, and {TTL_S} s later the gateway serves that")


def _publish_post(host: Host, sources: Path, number: int, *options: str) -> Any:
    post = f"content/posts/day-{number}"
    for name, text in {**HUGO_FILES, f"{post}/index.md": f"---\ntitle: Day {number}\n---\nSaw **{number}** herons.\n"}.items():
        (sources / name).parent.mkdir(parents=True, exist_ok=True)
        (sources / name).write_text(text)
    (sources / post / "photo.jpg").write_bytes(os.urandom(PHOTO_BYTES))
    host.run("hugo", "--source", sources, "--quiet")
    expect(f"Day {number}" in (sources / "public" / "index.html").read_text(), "Hugo to list the post")
    return host.json("publish", sources / "public", "--name", "blog", "--yes", *options)


def _listed(host: Host) -> set[tuple[str, str]]:
    return {(row["name"], row["content"]) for row in host.json("list")["contents"]}
