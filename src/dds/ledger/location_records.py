"""The entries about observed locations. A node's location itself is in its own entry. records.py has the tables."""

from __future__ import annotations

from dds.wire.codec import Message


class LocationVote(Message, frozen=True):
    witness: int  # node number
    subnet: str
    region: str = ""  # empty: the witness does not have the network's address database


class LocationVotes(Message, frozen=True):
    """The witnesses that last saw a node elsewhere than its entry says, by number."""

    votes: tuple[LocationVote, ...]


class Survey(Message, frozen=True):
    """Exists from the first observed location on. From then on no declared subnet counts."""

    database: bytes = b""  # the SHA-256 of the address database that the network names; empty: none
    database_votes: tuple[tuple[int, bytes], ...] = ()  # the witnesses that have another one, by number
    rooms: tuple[tuple[int, ...], ...] = ()  # by lane: how many nodes can be selected with at most 1, 2, ... in a subnet
