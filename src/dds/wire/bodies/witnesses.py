"""Transactions that report audits, evidence, liveness and locations."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from dds.primitives.units import KIB
from dds.wire.bodies.base import (
    BATCH_MAX,
    ID,
    REFUSING_MAX,
    SIGHTINGS_MAX,
    Bitmap,
    Body,
    Epoch,
    Index,
    Label,
    NodeNumber,
)
from dds.wire.codec import Message


class LossFound(Message, frozen=True):
    node: NodeNumber
    segment_id: ID
    index: Index


class WitnessReport(Body, frozen=True, tag=80):
    """A witness's one report per epoch: the results of the audits of `epoch`, and its contribution to the beacon."""

    epoch: Epoch  # the audited epoch
    passed: Bitmap  # the nodes that proved every challenged leaf; only the bit after the last node abstains
    losses: Annotated[list[LossFound], Meta(max_length=BATCH_MAX)]  # strictly ascending; each was rechecked
    commit: Annotated[bytes, Meta(max_length=32)]  # SHA-256 commitment of the secret for the present epoch's round; or empty
    reveal: Annotated[bytes, Meta(max_length=32)]  # the secret of the last round; or empty

    @property
    def is_vote(self) -> bool:
        """A report that holds a reveal and nothing else says nothing about `epoch`."""
        return bool(self.passed or self.losses or self.commit or not self.reveal)


class SubmitEvidence(Body, frozen=True, tag=81):
    """Submit self-contained evidence (wire/evidence.py); the reporter is paid if it is valid."""

    evidence: Annotated[bytes, Meta(max_length=64 * KIB)]


class Heartbeat(Body, frozen=True, tag=82):
    """The sender, a node, is running."""


class ReportRefusals(Body, frozen=True, tag=83):
    """The sender, a witness of `epoch`, could not read from these nodes as an ordinary reader."""

    epoch: Epoch
    nodes: Annotated[list[NodeNumber], Meta(min_length=1, max_length=REFUSING_MAX)]  # strictly ascending


class Sighting(Message, frozen=True):
    node: NodeNumber
    subnet: Label | None  # of the address that answered; None: none did
    region: Label | None = None  # of that subnet in the address database


class ReportLocations(Body, frozen=True, tag=84):
    """Where the sender, a witness of the present epoch, has reached these nodes."""

    database: Annotated[bytes, Meta(max_length=32)]  # the SHA-256 of its address database; or empty
    sightings: Annotated[list[Sighting], Meta(max_length=SIGHTINGS_MAX)]  # strictly ascending by node
