"""What a home's owner must hear of besides the node: content at risk, terms and money that run out, and open votes.

These name files, so they go to the alert channels only, and are no part of the verdict.
"""

from __future__ import annotations

from dds.client.objects.health import troubles
from dds.client.objects.listing import scope
from dds.ledger_client._poll import SHORT_CHARS, read_poll
from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import id_text
from dds.primitives.text import and_more
from dds.protocol._verdict import Finding
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home


def content_notices(home: Home, now_ms: int) -> list[Finding]:
    """One for each kind of trouble, from the daemon's last health check. Blocks; raises DDSError."""
    if not home.catalog_file.exists():
        return []
    with Catalog(home.catalog_file) as catalog:
        own = scope(catalog, summed=True)
        found = troubles(catalog, now_ms, is_paid=bool(home.client_config().ledger), of=own)
        found = [each for each in found if each.todo and each.code != "unsure"]
    kinds = {code: [each for each in found if each.code == code] for code in sorted({each.code for each in found})}
    return [
        Finding(
            f"content-{code}",
            f"{and_more(alike[0].name, sum(own.count(each.content) for each in alike))}: {alike[0].says}",
            alike[0].todo + ("; 'dds list' shows all" if len(alike) > 1 else ""),
            is_problem=code != "ends",
        )
        for code, alike in kinds.items()
    ]


async def vote_notices(ledger: LedgerClient) -> list[Finding]:
    """Raises DDSError if the ledger is unreachable."""
    poll = await read_poll(ledger)
    names = {id_text(each.identifier)[:SHORT_CHARS]: each for each in poll.proposals}
    return [
        Finding(f"vote-{name}", f"a vote is open on {poll.text(each)}", f"dds ledger vote {name} [--against]", is_problem=False)
        for name, each in names.items()
    ]
