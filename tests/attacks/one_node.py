"""What a node can try by itself: a real store of a hundred sealed leaves, the product's provers, a witness' round."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from random import Random
from types import SimpleNamespace

from msgspec.structs import replace as changed

from dds.node.audit.auditor import prove
from dds.node.audit.scanning import Scan
from dds.primitives.errors import CorruptError, NotFoundError
from dds.primitives.keys import SigningKey
from dds.primitives.units import GIB, LEAF_BYTES
from dds.proofs.audit import Asked, Outcome, target_named
from dds.proofs.challenge import SegmentFacts, audit_seed, drawn_leaves, target_of
from dds.proofs.fold import Fold
from dds.proofs.sealing import PRIME, seal_key, seal_leaves, unseal_leaves
from dds.protocol.audit_round import Close, Event, Keep, MessageReceived
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.wire.audit import LeafStatement
from dds.wire.scan import OPENED_LEAVES, Opening
from dds.wire.segment import ENCODING_TAG
from dds.wire.signed import sign
from tests.attacks.rate import Rate
from tests.support.network.audit_kit import EPOCH, HOLDER, NETWORK, answer, runs_of
from tests.support.network.scan_kit import ASKED, scanned, tell, watching
from tests.support.storage.store_kit import segment_of

AUDITED = 20  # leaves
TWIN = SigningKey(b"twin" * 8)


def passes(asked: Asked, *events: Event) -> bool:
    machine = watching(replace(asked, scan=()))
    for event in events:
        machine.step(event)
    return machine.outcome(HOLDER.public) is Outcome.PASS


def saying(asked: Asked, statements: list[LeafStatement], **otherwise: object) -> MessageReceived:
    return MessageReceived(1, HOLDER.public, answer(statements, **{"beacon": asked.beacon, **otherwise}))


def opens(asked: Asked, scan: Scan, rng: Random, forge: Callable[[list[Opening]], list[Opening]] = list) -> bool:
    """To a witness with a new secret."""
    machine, secret = watching(asked), rng.randbytes(32)
    with suppress(NotFoundError):
        openings = forge(scan.open(tell(machine, scan.root(), [], secret)[0].reply.draw))
        return isinstance(tell(machine, scan.root(), openings, secret)[0], Keep)
    return False


class Holder:
    """`trials`: where chance decides; `sure`: where it does not."""

    def __init__(self, store: FragmentStore, rng: Random, trials: int, sure: int) -> None:
        self.store, self.rng, self.trials, self.sure = store, rng, trials, sure
        segments, self.roots = {}, []
        for name in range(10):
            share = [rng.randbytes(LEAF_BYTES) for _ in range(10)]
            encoding = segment_of(share, name=str(name))
            store.commit(bytes(16), b"owner", encoding, sign(HOLDER, ENCODING_TAG, NETWORK, encoding.encode()), 0, share)
            segments[encoding.segment_id] = SegmentFacts(encoding.root(), runs_of(encoding), 0)
            self.roots += [record.root for _, record in encoding.fragments_of(0)]
        assert all(store.seal(root, HOLDER.public) for root in self.roots)
        self.leaves = [target_of(facts.stripes, name, 0, leaf, 0) for name, facts in segments.items() for leaf in range(10)]
        self.whole = replace(ASKED, segments=segments, scan=tuple((name, 0, 0) for name in sorted(segments)))

    def rate(self, name: str, succeeds: Callable[[], bool], chance: float) -> Rate:
        return Rate(name, [succeeds() for _ in range(self.trials if 0 < chance < 1 else self.sure)], chance)

    def challenge(self) -> Asked:
        beacon = self.rng.randbytes(32)
        drawn = drawn_leaves(audit_seed(beacon, HOLDER.public, bytes(32)), len(self.leaves), AUDITED)
        return replace(self.whole, beacon=beacon, targets=tuple(sorted({self.leaves[at] for at in drawn})))

    def audited(self, *before: Event, forge: Callable[[list], list] = list, **otherwise: object) -> bool:
        asked = self.challenge()
        return passes(asked, *before, saying(asked, forge(list(prove(self.store, asked))), **otherwise))

    def forged(self, proofs: list) -> list:
        """One sibling of one path is another."""
        at = self.rng.randrange(len(proofs))
        field = self.rng.choice([name for name in ("record_path", "top_path") if hasattr(proofs[at], name)])
        path = list(getattr(proofs[at], field))
        path[self.rng.randrange(len(path))] = self.rng.randbytes(32)
        return [*proofs[:at], changed(proofs[at], **{field: path}), *proofs[at + 1 :]]

    def false_answers(self) -> Iterator[Rate]:
        rng, scan = self.rng, scanned(self.store, self.whole)
        yield self.rate("no attack: audit", self.audited, 1)
        yield self.rate("no attack: scan", lambda: opens(self.whole, scan, rng), 1)
        yield self.rate("replay, of the very leaves: audit", lambda: self.audited(epoch=EPOCH - 1, beacon=bytes(32)), 0)
        yield self.rate("replay: scan", lambda: opens(self.challenge(), scan, rng), 0)
        yield self.rate("another node's answer: audit", lambda: self.audited(key=TWIN), 0)
        yield self.rate("forged path: audit", lambda: self.audited(forge=self.forged), 0)
        yield self.rate("forged path: scan", lambda: opens(self.whole, scan, rng, self.forged), 0)
        yield self.rate("late answer: audit", lambda: self.audited(Close()), 0)
        yield self.rate("no answer: audit", lambda: passes(self.challenge(), Close()), 0)

    def keeping(self, name: str, kept: Callable[[bytes], bytes], chance: float, *, seals_drawn: bool = False) -> Rate:
        """It scans what it has `kept` of each root. `seals_drawn`: and opens true seals."""
        store, kept = self.store, cache(kept)
        disk = SimpleNamespace(segment=store.segment, read_leaves=store.read_leaves, read_sealed=lambda root, *_: kept(root))
        scan = scanned(disk, self.whole)
        if seals_drawn:
            disk.read_sealed = store.read_sealed
        return self.rate(name, lambda: opens(self.whole, scan, self.rng), chance)

    def false_seals(self) -> Iterator[Rate]:
        store = self.store

        def lazily(root: bytes) -> bytes:
            return store.read(root) if root in self.roots[:10] else store.read_sealed(root, HOLDER.public, 0, 1)

        yield self.keeping("two identities, one copy: scan", lambda root: store.read_sealed(root, TWIN.public, 0, 1), 0)
        key = seal_key(HOLDER.public, bytes(32))
        yield self.keeping("wrong key: scan", lambda root: seal_leaves(key, store.read(root)), 0)
        yield self.keeping("lazy, seals only what is drawn: scan", store.read, 0, seals_drawn=True)
        yield self.keeping("lazy so with 10 %: scan", lazily, 0.9**OPENED_LEAVES, seals_drawn=True)
        yield self.rate("x + p for an element x: unsealing", self.spelled_twice, 0)

    def spelled_twice(self) -> bool:
        element, key, rest = self.rng.randrange(2**256 - PRIME), self.rng.randbytes(32), bytes(LEAF_BYTES - 32)
        return unseal_leaves(key, element.to_bytes(32) + rest) == unseal_leaves(key, (element + PRIME).to_bytes(32) + rest)

    def folds_alike(self) -> bool:
        data, fold = bytearray(self.rng.randbytes(100_000)), Fold(self.rng.randbytes(32))
        fold.add(0, bytes(data))
        data[self.rng.randrange(len(data))] ^= 1 << self.rng.randrange(8)
        fold.add(0, bytes(data))
        return not any(fold.digest())  # the XOR of the true fold and the rotten one

    def lacking(self, name: str, part: float) -> Iterator[Rate]:
        scan = Scan(self.store, self.whole)
        for number in range(len(self.leaves)):
            with suppress(CorruptError):
                scan.read(number)
        yield self.rate(f"{name}: audit", self.audited, (1 - part) ** AUDITED)
        yield self.rate(f"{name}: scan", lambda: opens(self.whole, scan, self.rng), (1 - part) ** OPENED_LEAVES)

    def losses(self) -> Iterator[Rate]:
        """Nothing is left of the store then."""
        kept = {target_named(each): each for _ in range(12) for each in prove(self.store, self.challenge())}
        files = sorted(self.store.home.frags.glob("*/*"))
        files[0].unlink()
        yield from self.lacking("1 % dropped", 0.01)
        for file in files[1:5]:
            raw = bytearray(file.read_bytes())
            raw[-1 - self.rng.randrange(LEAF_BYTES)] ^= 1
            file.write_bytes(raw)
        yield from self.lacking("4 % rotten besides", 0.05)
        yield self.rate("one bit rotten: fold", self.folds_alike, 0)
        for percent in (10, 100):
            for file in files[:percent]:
                file.unlink(missing_ok=True)
            yield from self.lacking(f"{percent} % dropped", percent / 100)

        def from_cache() -> bool:
            asked = self.challenge()
            return passes(asked, saying(asked, [kept[each] for each in asked.targets if each in kept]))

        yield self.rate(f"all dropped, {len(kept)} % in a cache of answers: audit", from_cache, (len(kept) / 100) ** AUDITED)


def rates(directory: Path, rng: Random, trials: int, sure: int) -> Iterator[Rate]:
    with FragmentStore(directory / "store", StoreConfig(GIB, packed_bytes_max=1)) as store:
        holder = Holder(store, rng, trials, sure)
        yield from holder.false_answers()
        yield from holder.false_seals()
        yield from holder.losses()
