"""The ledger's register of the sites that a working key has started. It gives each name one address, and a root can list it.

It is a trie of restore points, in which only the first point of a place counts. Source: docs/spec/keys.md, "Sites".
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.restore_points import Point, RestorePoints
from dds.client.sites.labels import is_agreed_by, spare_labels
from dds.primitives.errors import FormatError, UnavailableError
from dds.primitives.hashing import sha256
from dds.wire.codec import decode, encode
from dds.wire.site_history import Claim, Delegation

BRANCHES: Final = 4  # below each place


async def first_claim(network: Network, name: str, wanted: Delegation) -> Delegation:
    """Claim `wanted` for a name, unless that has an address. Returns the one that counts. Raises as `RestorePoints.mark`."""
    path = "".join(str(each % BRANCHES) for each in sha256(name.encode()))
    for depth in range(len(path)):
        place = claims_at(network, path[:depth])
        if not (points := await place.read()):
            await place.mark(encode(Claim(name, wanted)))
            points = await place.read()
        if not points:  # going on could give the name a second address
            break
        if (found := _claim_in(points[0])) is not None and found.name == name:
            return found.delegation
    raise UnavailableError(f"the ledger has not recorded an address for {name}", hint="publish it again")


async def claimed_labels(network: Network) -> list[tuple[int, str, str]]:
    """The ledger's time, the name and the label of every claim, oldest first. A name may be invalid, and both may repeat."""
    account = network.key.public
    claims = list[tuple[int, str, str]]()
    for label in spare_labels([account]):
        for point in (await RestorePoints(network, label).read())[:1]:
            claims.append((point.latest_ms, point.note.decode(errors="replace"), label))
    paths = [""]
    while paths:
        for point in (await claims_at(network, path := paths.pop()).read())[:1]:
            paths += [f"{path}{each}" for each in range(BRANCHES)]
            if (found := _claim_in(point)) is not None and is_agreed_by(found.delegation.label, [account]):
                claims.append((point.latest_ms, found.name, found.delegation.label))
    return sorted(claims)


def claims_at(network: Network, path: str) -> RestorePoints:
    return RestorePoints(network, f"claims/{path}")


def _claim_in(point: Point) -> Claim | None:
    with suppress(FormatError):
        return decode(point.note, Claim)
    return None
