"""The demonstration's site steps: a site is published twice, and a new reader fetches it by its address."""

from __future__ import annotations

from functools import partial
from typing import Final

from dds.client.links import parse_link
from dds.client.named_links import find_name
from dds.client.session import ClientSession
from dds.client.sites.sites import publish
from harness.demo.stage import Scene, claim, with_client

PAGES: Final = ("<h1>First post</h1>", "<h1>Second post</h1>")


def publish_site(scene: Scene) -> str:
    """Returns its address."""
    scene.stage.step("Publish a blog, then its next version")
    site, addresses = scene.work / "blog", []
    site.mkdir()
    for page in PAGES:
        (site / "index.html").write_text(page)
        addresses.append(with_client(scene.creator, partial(publish, source=site, name="blog")).site.path)
    claim(len(set(addresses)) == 1, "the address changed with the version")
    scene.stage.fact("address", "", loud=addresses[0])
    return addresses[0]


def read_site(scene: Scene, address: str) -> None:
    scene.stage.step("Read the blog by its address")
    named = find_name(address)
    assert named is not None

    async def front_page(client: ClientSession) -> bytes:
        link = parse_link(await client.heads.names.follow(named))
        return await (await client.open(link.cid, "index.html")).read(0, None)

    page = with_client(scene.reader, front_page).decode()
    claim(page == PAGES[-1], "the address does not lead to the newest version")
    scene.stage.good(f"the newest version: {page}")
