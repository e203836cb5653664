"""`dds node refuse` and `dds gateway refuse`: edit the home's denylist (storage/node_state/denylist.py).

The command only writes the file. A running node or gateway notices the change by itself.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.links import typed_names
from dds.apps.cli.common.node_home import node_home, start_hint
from dds.apps.cli.common.session import Session, with_client
from dds.client import name_uses
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_text
from dds.primitives.errors import DDSError, InputError

if TYPE_CHECKING:
    from dds.client.session import ClientSession

ItemsArgument = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="CONTENTID|SEGMENT", help="ContentIDs, links, names, sites, segment IDs, or SHA-256 hashes of uploads."
    ),
]
RemoveOption = Annotated[bool, typer.Option("--remove", help="Remove them from the denylist.")]
ListOption = Annotated[bool, typer.Option("--list", help="Print the denylist.")]
WhyOption = Annotated[str, typer.Option("--why", metavar="TEXT", help="A comment to save with the entries.")]


def refuse(
    session: Session, items: ItemsArgument = None, remove: RemoveOption = False, show: ListOption = False, why: WhyOption = ""
) -> None:
    """Add content to the denylist of this home's node and gateway.

    Both stop serving it. A storage node also hands its fragments to other nodes, without losing collateral. A site
    stands for its address and all its versions, and a link with a path for that file or directory.
    """
    from dds.client.target_links import exact_item, parse_target
    from dds.runtime import processes
    from dds.storage.homes.home import NodeHome
    from dds.storage.node_state.denylist import DenylistFile, item_text
    from dds.storage.node_state.home_cache import HomeCache

    if bool(items) == show or (remove and why) or (show and (remove or why)):
        raise InputError("give either ContentIDs or --list", hint="dds node refuse CONTENTID, or --remove CONTENTID")
    home = session.open_home()
    refused = DenylistFile.of_home(home)
    has_node = NodeHome(refused.root).config_file.exists()
    if not has_node:
        home.client_config()  # fails with its hint if this is not a home
    exact = {text: item_text(item) for text in items or () if (item := exact_item(text))}
    named = [text for text in items or () if text not in exact]
    groups = _look_up(session, named)
    comments = refused.comments() if remove else {}
    if remove:
        changed = refused.remove(exact.values(), along_with=[cid for group in groups for cid in group])
    else:
        changed = refused.add(exact.values(), why)  # first, because a search for a large upload can take long
        digests = [digest for text in exact if (digest := parse_target(text).digest)]
        groups += [_upload(session, digest) for digest in digests]
        for text, group in zip([*named, *digests], groups, strict=True):
            changed += refused.add(map(cid_text, group), _comment(text, why), along_with=group[0])
    listed = refused.look()
    names = sorted(map(item_text, [*listed.contents, *listed.segments]))
    data = {"refused": names, "changed": changed, "file": str(refused.path), "problems": listed.problems}
    comments |= refused.comments()
    verb = "" if show else "served again: " if remove else "refused: "
    lines = [verb + each + (f"  # {comments[each]}" if each in comments else "") for each in (names if show else changed)]
    session.result({**data, "comments": comments}, lines, exact="\n".join(names) if show else None)
    for problem in listed.problems:
        session.say(f"{refused.path}: {problem}")
    if show and not names:
        session.say("the denylist is empty")
    if not show and not changed:
        session.say("not on the denylist" if remove else "already on the denylist")
    if changed and has_node and not processes.find([refused.root]):
        session.say(f"the node is not running; the change applies when it starts: {start_hint(session, node_home(session))}")
    if changed and not remove:
        HomeCache(home.cache_dir, 0, refused).get([])  # deletes the denied blocks


def _comment(target: str, why: str) -> str:
    """What was typed, without the key of a private link, and the reason."""
    return ": ".join(filter(None, [re.split(r"#|%23|\?", target)[0], why]))


def _look_up(session: Session, texts: Sequence[str]) -> list[list[CID]]:
    texts = typed_names(session, texts, name_uses.RESTORE)

    async def work(client: ClientSession) -> list[list[CID]]:
        from dds.apps.cli.common.targets import targets_of

        targets = targets_of(client)
        groups = [await targets.to_refuse(text) for text in texts]
        for note in (*targets.notes, *targets.doubts):
            session.say(f"note: {note}")
        return groups

    return with_client(session, work) if texts else []


def _upload(session: Session, digest: str) -> list[CID]:
    """The entry of a SHA-256, and the ContentID of a large file with it."""
    from dds.client.read.by_digest import listed_upload, search_file
    from dds.storage.client_state.catalog import Catalog

    content = None
    try:
        if (path := session.open_home().catalog_file).exists():
            with Catalog(path) as catalog:
                content = listed_upload(catalog, digest)
        content = content or with_client(session, lambda client: search_file(client.network, client.open, digest))
    except DDSError as error:
        session.say(f"note: if {digest} is larger than 1 MiB, refuse its ContentID too, which was not found: {error.message}")
    return [cid_from_digest(bytes.fromhex(digest), RAW), *filter(None, [content])]
