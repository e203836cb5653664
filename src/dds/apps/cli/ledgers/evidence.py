"""`dds verify-evidence`: check an evidence file offline and describe each slash in it. ledger/case.py does the verification."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.ledger_text import facts
from dds.apps.cli.common.session import Session, command, plain
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.ids import id_text, parse_id
from dds.primitives.money import format_tokens
from dds.primitives.node_names import node_label

if TYPE_CHECKING:
    from dds.ledger.case import Slash, Verdict


def register(app: typer.Typer) -> None:
    command(app, "verify-evidence")(verify_evidence)


def verify_evidence(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file written by 'dds explain NODE --evidence FILE'.")],
    host: Annotated[
        str | None,
        typer.Option(
            "--host", metavar="NODEID", help="Ledger host that must have signed FILE. [default: this home's ledger hosts]"
        ),
    ] = None,
) -> None:
    """Verify offline that a slash followed the ledger's rules.

    Exits with status 5 if FILE does not prove it.
    """
    from dds.ledger.case import verify_case
    from dds.wire.case import CASE_BYTES_MAX, CASE_MAGIC

    believed = {parse_id(host, "host")} if host else _own_hosts(session)
    try:
        with file.open("rb") as opened:
            raw = opened.read(len(CASE_MAGIC) + CASE_BYTES_MAX + 1)
    except OSError as error:
        raise InputError(f"cannot read {file}: {error.strerror}") from None
    show_verdict(session, verify_case(raw, believed))


def _own_hosts(session: Session) -> frozenset[bytes]:
    try:
        from dds.storage.homes.known_hosts import all_signers

        signers = all_signers(session.open_home().client_config().ledger_access)
    except ConfigError:
        signers = frozenset()
    if not signers:
        raise InputError("no ledger host is known to verify the evidence against", hint="pass --host NODEID")
    return signers


def show_verdict(session: Session, verdict: Verdict, names: Mapping[bytes, str] | None = None) -> None:
    """`names`: of nodes. The evidence itself has none."""
    head = verdict.head
    where = [
        ("ledger", f"{head.network}, genesis {head.genesis_hash.hex()[:16]}"),
        ("host", id_text(verdict.host)),
        ("block", f"{head.height:,}, epoch {head.epoch:,}"),
    ]
    checked = "the evidence is valid: applying this block leads from one signed root to the next, with exactly these slashes"
    data = {
        "holds": True,
        "network": head.network,
        "genesis": head.genesis_hash.hex(),
        "host": id_text(verdict.host),
        "height": head.height,
        "epoch": head.epoch,
        "slashes": plain(verdict.slashes),
    }
    session.result(data, "\n\n".join([facts(where), *(_describe(each, names or {}) for each in verdict.slashes), checked]))


def _describe(slash: Slash, names: Mapping[bytes, str]) -> str:
    from dds.ledger.case import OWN_SIGNATURE, RECORD, WITNESSES

    grounds = {
        OWN_SIGNATURE: "the node's own signature",
        WITNESSES: "the votes of witnesses",
        RECORD: "the node's earlier record on the ledger",
    }
    pairs = [
        ("node", f"number {slash.node}, {node_label(slash.node_id, names.get(slash.node_id), whole=True)}"),
        ("taken", f"{format_tokens(slash.amount)} of {slash.purse}"),
        ("reason", slash.reason),
        ("based on", grounds[slash.ground]),
        *(("signed by", node_label(witness, names.get(witness), whole=True)) for witness in slash.witnesses),
    ]
    segment, index = (slash.leaves[0].segment_id, slash.leaves[0].index) if slash.leaves else (slash.segment, slash.index)
    if segment:
        pairs.append(("segment", f"{id_text(segment)} #{index}"))
    for stripe in sorted({each.stripe for each in slash.leaves}):
        leaves = ", ".join(str(each.leaf) for each in slash.leaves if each.stripe == stripe)
        pairs.append(("challenged" if slash.ground == WITNESSES else "invalid", f"stripe {stripe}, leaf {leaves}"))
    return facts(pairs)
