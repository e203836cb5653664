"""Open votes, which go to the alert channels only, and are no part of the verdict."""

from __future__ import annotations

from dds.ledger_client.client import LedgerClient
from dds.ledger_client.poll import SHORT_CHARS, read_poll
from dds.primitives.ids import id_text
from dds.protocol.verdict import Finding


async def vote_notices(ledger: LedgerClient) -> list[Finding]:
    """Raises DDSError if the ledger is unreachable."""
    poll = await read_poll(ledger)
    names = {id_text(each.identifier)[:SHORT_CHARS]: each for each in poll.proposals}
    return [
        Finding(f"vote-{name}", f"a vote is open on {poll.text(each)}", f"dds ledger vote {name} [--against]", is_problem=False)
        for name, each in names.items()
    ]
