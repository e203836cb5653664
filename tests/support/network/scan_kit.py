"""One holder's share in a real store, its scan, and a witness' round that hears it."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from dds.node.audit.scanning import Scan
from dds.primitives.units import GIB
from dds.proofs.audit import Asked
from dds.protocol.audit_round import AuditRound, Derived, Effect, MessageReceived
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.wire.codec import encode
from dds.wire.scan import SCAN_VERSION, Opening, ScanMessage
from dds.wire.segment import ENCODING_TAG
from dds.wire.signed import sign
from tests.support.network.audit_kit import BEACON, EPOCH, HOLDER, NETWORK, Sample, answer, sample

ONE, INDEX = sample(), 1
CONFIG = StoreConfig(GIB, packed_bytes_max=10_000)  # two fragments in files, one in a pack
ASKED = replace(ONE.asked([ONE.target(INDEX, 0, 0)]), scan=((ONE.segment_id, INDEX, 0),))
ANSWER = answer([ONE.statement(ASKED.targets[0])])
SHARE = {records[INDEX].root: row[INDEX] for records, row in zip(ONE.encoding.records, ONE.fragments, strict=True)}


def fill(store: FragmentStore, what: Sample = ONE) -> None:
    store.stage_many(bytes(16), b"owner", [row[INDEX] for row in what.fragments])
    store.commit(bytes(16), b"owner", what.encoding, sign(HOLDER, ENCODING_TAG, NETWORK, what.encoding.encode()), INDEX)


def holding(path: Path, *, sealed: bool = True, what: Sample = ONE) -> FragmentStore:
    store = FragmentStore(path, CONFIG)
    fill(store, what)
    for root in unsealed(store, what) if sealed else ():
        assert store.seal(root, HOLDER.public)
    return store


def unsealed(store: FragmentStore, what: Sample = ONE) -> list[bytes]:
    return store.unsealed(what.segment_id, what.encoding.root())


def scanned(store: FragmentStore, asked: Asked = ASKED) -> Scan:
    scan = Scan(store, asked)
    for number in range(len(scan.fragments)):
        scan.read(number)
    return scan


def watching(asked: Asked = ASKED) -> AuditRound:
    machine = AuditRound(EPOCH, BEACON, {asked.node_id: asked.number})
    machine.step(Derived(asked.node_id, asked))
    return machine


def tell(machine: AuditRound, root: bytes, openings: list[Opening], secret: bytes = b"secret") -> tuple[Effect, ...]:
    return machine.step(MessageReceived(1, HOLDER.public, encode(ScanMessage(SCAN_VERSION, EPOCH, root, openings)), secret))
