"""`dds index`: make the parts of stored content findable by their own CIDs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.links import typed_name
from dds.apps.cli.common.session import Session, command, with_client
from dds.apps.cli.content.own_contents import own_contents
from dds.client import name_uses
from dds.primitives.text import counted

if TYPE_CHECKING:
    from dds.client.session import ClientSession


def register(app: typer.Typer) -> None:
    command(app)(index)


def index(
    session: Session,
    content: Annotated[str, typer.Argument(metavar="CONTENTID|NAME", help="Public content that was put from this home.")],
) -> None:
    """Let anyone fetch files and chunks by their own CIDs.

    Without this, other homes reach a file in a directory only as CONTENTID/PATH. It lasts as long as the content is stored,
    and cannot be undone. Safe to interrupt and repeat.
    """
    content = typed_name(session, content, name_uses.ONE_OBJECT)
    cid = own_contents(session, [content])[0]  # of a history, the newest

    async def work(client: ClientSession) -> int:
        return await client.index(cid, again=True)

    blocks = with_client(session, work)
    session.result({"content": cid, "blocks": blocks}, f"indexed {counted(blocks, 'block')}")
    session.say("other homes can find them within a minute or so; 'dds ls' shows the CIDs of a directory's entries")
