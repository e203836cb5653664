"""`dds node refuse` and `dds gateway refuse`: edit the home's denylist (storage/node_state/denylist.py).

The command only writes the file. A running node or gateway notices the change by itself.
"""

from __future__ import annotations

from typing import Annotated

import typer

from dds.apps.cli.common.node_home import node_home, start_hint
from dds.apps.cli.common.session import Session
from dds.primitives.errors import InputError

ItemsArgument = Annotated[
    list[str] | None,
    typer.Argument(metavar="CONTENTID|SEGMENT", help="ContentIDs, links, segment IDs, or SHA-256 hashes of uploads."),
]
RemoveOption = Annotated[bool, typer.Option("--remove", help="Remove them from the denylist.")]
ListOption = Annotated[bool, typer.Option("--list", help="Print the denylist.")]
WhyOption = Annotated[str, typer.Option("--why", metavar="TEXT", help="A comment to save with the entries.")]


def refuse(
    session: Session, items: ItemsArgument = None, remove: RemoveOption = False, show: ListOption = False, why: WhyOption = ""
) -> None:
    """Add content to the denylist of this home's node and gateway.

    Both stop serving it. A storage node also hands its fragments to other nodes, without losing collateral.
    """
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
    changed = [] if show else refused.remove(items or []) if remove else refused.add(items or [], why)
    listed = refused.look()
    names = sorted(map(item_text, [*listed.contents, *listed.segments]))
    data = {"refused": names, "changed": changed, "file": str(refused.path), "problems": listed.problems}
    session.result(data, names if show else [f"{'served again' if remove else 'refused'}: {each}" for each in changed])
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
