"""The dial-back rules: which callers are served, which addresses are tried, and which peers a node asks.

A node that dials any address on request could be abused as a port scanner. So it dials only addresses in the caller's own
signed record, and only those on the machine that the connection came from, or of a member that relays for it. At most
DIALBACKS_AT_ONCE_MAX run at once, within a budget per caller and in total. Test data flows from the caller, so a request costs
the caller most. Pure: time is an argument.

Source: docs/spec/wire.md, "Dial-back"; docs/why/identity.md.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence
from typing import Final

from cachetools import FIFOCache

from dds.primitives.errors import FormatError, InputError, LimitError
from dds.primitives.ids import NodeID
from dds.protocol.peers import Peer
from dds.wire.discovery import NODE, NodeRecord, is_current, open_record, relays_of

DIALBACKS_AT_ONCE_MAX: Final = 4
PEER_EVERY_S: Final = 15.0  # per caller, on average
PEER_BURST: Final = 8  # per caller; a node that joins asks several times in each IP version
TOTAL_EVERY_S: Final = 1.0  # for all callers together
TOTAL_BURST: Final = 32
CALLERS_REMEMBERED_MAX: Final = 1024
NOT_TRIED: Final = "not tried"  # begins the problem of an address that was not dialled


class DialbackGate:
    """Rate limits for dial-backs.

    A caller is forgotten after CALLERS_REMEMBERED_MAX others; under the total limit, its own budget has refilled by then.
    """

    def __init__(self) -> None:
        self._now_running = 0
        self._total_free_s = 0.0  # when the budget is full again
        self._peer_free_s = FIFOCache[NodeID, float](CALLERS_REMEMBERED_MAX)

    def enter(self, peer: NodeID, now_s: float) -> None:
        """Take a slot; `leave` releases it.

        Raises:
            LimitError: too many run at once, or the caller's or the total rate is exceeded.
        """
        if self._now_running >= DIALBACKS_AT_ONCE_MAX:
            raise LimitError("this node is busy with other dial-back tests", hint="try again in a few seconds")
        of_peer = _later(self._peer_free_s.get(peer, 0.0), now_s, PEER_EVERY_S, PEER_BURST)
        of_all = _later(self._total_free_s, now_s, TOTAL_EVERY_S, TOTAL_BURST)
        if of_peer is None or of_all is None:
            raise LimitError("this node was asked to dial back too often", hint=f"at most every {PEER_EVERY_S:.0f} s")
        self._now_running += 1
        self._total_free_s = of_all
        self._peer_free_s[peer] = of_peer

    def leave(self) -> None:
        self._now_running -= 1


def _later(free_s: float, now_s: float, every_s: float, burst: int) -> float | None:
    """When the budget is full again after one more request; None if it is exhausted (the generic cell rate algorithm)."""
    start = max(free_s, now_s)
    return None if start - now_s > every_s * (burst - 1) else start + every_s


def callers_record(raw: bytes, caller: NodeID, network: str, now_ms: int) -> NodeRecord:
    """Verify the node record that a caller sent.

    Raises:
        FormatError, IntegrityError, UnsupportedVersion: not a signed node record of this network.
        InputError: the record belongs to another node, or is out of date.
    """
    record = open_record(raw, NODE, network)
    if record.node_id != caller:
        raise InputError("the record belongs to another node", hint="send your own; only the caller is dialled back")
    if not is_current(record, NODE, now_ms):
        raise InputError(f"the record is not valid at this node's time, {now_ms} ms", hint="check your clock")
    return record


def may_dial(resolved: Iterable[str], source: str) -> bool:
    """Whether one of a host's resolved addresses is the source of the caller's connection."""
    try:
        wanted = _plain(source)
        return any(_plain(each) == wanted for each in resolved)
    except ValueError:
        return False


def _plain(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse an address, unwrapping an IPv4-mapped one."""
    found = ipaddress.ip_address(text.partition("%")[0])
    return found.ipv4_mapped or found if isinstance(found, ipaddress.IPv6Address) else found


def choose_observers(candidates: Sequence[Peer], own: NodeRecord, limit: int) -> list[Peer]:
    """Choose up to `limit` peers from as many regions and operators as possible, the best candidates first.

    A relayed peer does not see where the request comes from, so it is chosen last.
    """
    left = [peer for peer in candidates if peer.record is not None]
    chosen: list[Peer] = []
    regions: set[str] = set()
    operators = {own.operator}
    while left and len(chosen) < limit:
        best = min(left, key=lambda peer: _familiar(peer, regions, operators))
        left.remove(best)
        chosen.append(best)
        assert best.record is not None
        regions.add(best.record.region)
        operators.add(best.record.operator)
    return chosen


def _familiar(peer: Peer, regions: set[str], operators: set[str]) -> tuple[bool, bool, bool]:
    assert peer.record is not None
    return bool(relays_of(peer.record)), peer.record.region in regions, peer.record.operator in operators


def check_transfer(wanted: int, got: int) -> None:
    """Raise FormatError unless the caller sent the agreed number of bytes."""
    if got != wanted:
        raise FormatError(f"expected {wanted} bytes, received {got}", expected=wanted, actual=got)
