"""`dds verify-evidence`: checks an evidence file without any network, and tells each slash in it down to the leaf.

Decides whose signature the file needs, and how a verdict reads. Whether it holds is ledger/case.py's.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.ledger_text import facts
from dds.apps.cli.session import Session, command, plain
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.ids import id_text, parse_id
from dds.primitives.money import format_tokens

if TYPE_CHECKING:
    from dds.ledger.case import Slash, Verdict


def register(app: typer.Typer) -> None:
    command(app, "verify-evidence")(verify_evidence)


def verify_evidence(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="What 'dds explain NODE --evidence FILE' wrote.")],
    host: Annotated[
        str | None,
        typer.Option("--host", metavar="NODEID", help="Whose signature FILE must have. [default: this home's ledger hosts]"),
    ] = None,
) -> None:
    """Check offline that a slash followed from the ledger's rules. Ends with 5 where FILE does not prove that."""
    from dds.ledger.case import verify_case
    from dds.wire.case import CASE_BYTES_MAX, CASE_MAGIC

    believed = {parse_id(host, "host")} if host else _own_hosts(session)
    try:
        with file.open("rb") as opened:
            raw = opened.read(len(CASE_MAGIC) + CASE_BYTES_MAX + 1)
    except OSError as error:
        raise InputError(f"{file} cannot be read: {error.strerror}") from None
    show_verdict(session, verify_case(raw, believed))


def _own_hosts(session: Session) -> frozenset[bytes]:
    try:
        signers = session.open_home().client_config().ledger_access.signers
    except ConfigError:
        signers = frozenset()
    if not signers:
        raise InputError("whose ledger is the evidence of?", hint="name its host: --host NODEID")
    return signers


def show_verdict(session: Session, verdict: Verdict) -> None:
    head = verdict.head
    where = [
        ("ledger", f"{head.network}, genesis {head.genesis_hash.hex()[:16]}"),
        ("host", id_text(verdict.host)),
        ("block", f"{head.height:,}, epoch {head.epoch:,}"),
    ]
    checked = "the evidence holds: by the rules this block leads from one signed root to the next, and takes just this"
    data = {
        "holds": True,
        "network": head.network,
        "genesis": head.genesis_hash.hex(),
        "host": id_text(verdict.host),
        "height": head.height,
        "epoch": head.epoch,
        "slashes": plain(verdict.slashes),
    }
    session.result(data, "\n\n".join([facts(where), *map(_describe, verdict.slashes), checked]))


def _describe(slash: Slash) -> str:
    from dds.ledger.case import OWN_SIGNATURE, RECORD, WITNESSES

    grounds = {
        OWN_SIGNATURE: "what the node has signed itself",
        WITNESSES: "the votes of witnesses",
        RECORD: "what the ledger had recorded of it before",
    }
    pairs = [
        ("node", f"number {slash.node}, {id_text(slash.node_id)}"),
        ("taken", f"{format_tokens(slash.amount)} of {slash.purse}"),
        ("reason", slash.reason),
        ("rests on", grounds[slash.ground]),
        *(("signed by", id_text(witness)) for witness in slash.witnesses),
    ]
    segment, index = (slash.leaves[0].segment_id, slash.leaves[0].index) if slash.leaves else (slash.segment, slash.index)
    if segment:
        pairs.append(("segment", f"{id_text(segment)} #{index}"))
    for stripe in sorted({each.stripe for each in slash.leaves}):
        leaves = ", ".join(str(each.leaf) for each in slash.leaves if each.stripe == stripe)
        pairs.append(("asked for" if slash.ground == WITNESSES else "false", f"stripe {stripe}, leaf {leaves}"))
    return facts(pairs)
