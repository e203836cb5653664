"""Finds out, after a read has failed, whether a server's reads fail in general.

Anybody can ask for an object that is lost, so the failed one proves nothing. The probe downloads no data and pays nothing.
"""

from __future__ import annotations

import asyncio
from typing import Final

from dds.client.discovery.pinging import is_reachable
from dds.client.discovery.upkeep import upkeep
from dds.client.session import ClientSession
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, NotFoundError, UnavailableError
from dds.primitives.ids import NodeID
from dds.primitives.units import GIB
from dds.protocol.references import Role
from dds.runtime.tasks import gather_all

PINGED_MAX: Final = 8
NEWEST_MAX: Final = 100  # of the home's objects; the largest are sampled, since small ones have more copies
SAMPLES_MAX: Final = 3
SAMPLE_BYTES_MAX: Final = GIB  # the requests grow with the size
UNPAID_S: Final = 60.0  # how long a failed payment counts; only another read would repeat it
ROOMS: Final = (Role.ADDRESS, Role.STORE_LOG, Role.ANCHOR)  # they have no data


async def ping_nearest(client: ClientSession) -> list[bool]:
    nodes = sorted(client.network.storing_nodes(), key=client.network.connections.cost)[:PINGED_MAX]
    return await gather_all([is_reachable(client.network, each) for each in nodes])


def recently_unpaid(client: ClientSession) -> list[NodeID]:
    if (purse := client.network.purse) is None:
        return []
    since_s = asyncio.get_running_loop().time() - UNPAID_S
    return [node for node, at_s in purse.unpaid_at_s.items() if at_s > since_s and node in purse.unpaid]


@upkeep
async def probe_reads(client: ClientSession) -> None:
    """Raises UnavailableError."""
    answers = await ping_nearest(client)
    if not any(answers) or 2 * len(recently_unpaid(client)) > len(answers):
        raise UnavailableError("the nodes do not answer, or cannot be paid")
    notes = await asyncio.to_thread(client.catalog.contents, limit=NEWEST_MAX)
    notes = [each for each in notes if each.size_bytes <= SAMPLE_BYTES_MAX and not (each.role in ROOMS or each.holds_catalog)]
    notes.sort(key=lambda each: -each.size_bytes)
    found = await gather_all([_is_readable(client, each.cid) for each in notes[:SAMPLES_MAX]])
    votes = [each for each in found if each is not None] or answers
    if 2 * sum(votes) < len(votes):
        raise UnavailableError("too few nodes or fragments are reachable")


async def _is_readable(client: ClientSession, content: CID) -> bool | None:
    """None if it is no longer stored."""
    try:
        stat = await client.stat(content)
    except NotFoundError, InputError:
        return None
    except DDSError:
        return False
    return None if stat.term == "ended" else all(each.live >= each.k for each in stat.segments)
