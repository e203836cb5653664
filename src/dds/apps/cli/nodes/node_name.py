"""What the commands that name a node share: the option, and telling the operator where the name stands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.session import Session
from dds.primitives.errors import DDSError, InputError
from dds.primitives.node_names import checked_name

if TYPE_CHECKING:
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import NodeConfig

NodeNameOption = Annotated[
    str | None,
    typer.Option("--node-name", metavar="NAME", help="A public name for the node, so that members can tell whose it is."),
]


async def publish_own_name(desk: LedgerSession, key: SigningKey, name: str) -> bool:
    """Publish the name that node.toml already has. Returns whether others see it now.

    Raises:
        DDSError: the ledger is unreachable, or refuses.
    """
    from dds.ledger_client.names import Naming, publish_name

    try:
        naming = await publish_name(desk.client, key, name)
    except DDSError as error:
        saved = "the name is saved, and the running node publishes it within an hour of the ledger accepting it"
        error.hint = saved if name else "others still see the old name; repeat the command later"
        raise
    when = {
        Naming.PUBLISHED: "is public",
        Naming.UNREGISTERED: "becomes public when the node registers",
    }[naming]
    desk.session.say(f'the name "{name}" {when}' if name else "the node has no name now")
    return naming == Naming.PUBLISHED


def name_node(session: Session, key: SigningKey, config: NodeConfig) -> bool:
    """As `publish_own_name`, also on a network without a ledger."""
    if config.ledger:
        return with_ledger(session, lambda desk: publish_own_name(desk, key, config.public_name), node=config)
    session.say("the node has no ledger, so only this machine and its alerts show the name")
    return False


def initial_names(session: Session, text: str) -> tuple[str, str]:
    """`name` and `public_name` of a new node.toml. Any label was always valid as the former, so it stays valid.

    Raises:
        InputError: the text is valid as neither.
    """
    from dds.storage.disk.config_file import checked
    from dds.storage.homes.config_types import Label

    try:
        label = str(checked(text, Label))
    except InputError:
        return "node", checked_name(text)
    try:
        return label, checked_name(text)
    except InputError as error:
        session.say(f"warning: {error.message}; only this machine shows it")
        return label, ""
