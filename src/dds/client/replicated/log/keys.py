"""The key of a log, derived from an identity, a label and the log's capacity. Source: docs/spec/log.md."""

from __future__ import annotations

from dataclasses import dataclass

from dds.client.replicated.heads.keys import derive_key
from dds.content.anchors import ROOM_BYTES_MAX, ROOM_UNIT_BYTES, is_room
from dds.primitives.errors import InputError
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import SigningKey
from dds.protocol.log_anchor import anchor_of
from dds.wire.heads import Anchor


@dataclass(frozen=True, slots=True)
class LogKey:
    label: str
    signer: SigningKey
    room_bytes: int

    @property
    def anchor(self) -> Anchor:
        """The log's anchor. The first call is slow: see `anchor_of`."""
        return anchor_of(self.signer.public, self.room_bytes)


def derive_log_key(identity: SigningKey, network: str, label: str, room_bytes: int) -> LogKey:
    """Derive a log's key. Raises InputError if the label or the capacity is invalid."""
    if not is_room(room_bytes):
        raise InputError(f"the room of a log must be a multiple of {ROOM_UNIT_BYTES:,} bytes, at most {ROOM_BYTES_MAX:,}")
    seed = derive_key(identity, network, label).signer.seed
    return LogKey(label, SigningKey(tagged_hash(b"dds/log-key/v1", seed, room_bytes.to_bytes(8))), room_bytes)
