"""One witness's view of an epoch's audits, without I/O: which nodes have passed, which to recheck, and how to vote.

A node passes when its signed answers prove every challenged leaf, and its scan if one is due. A loss is reported when the node
still lacks a leaf in the witness's one recheck late in the epoch. Challenges come from ledger/facts.py, proofs are verified by
proofs/audit.py and proofs/scan.py, and the host decides when to recheck.

    pass      proven in full
    fail      the node was reachable, and a leaf was wrong or missing in the recheck
    offline   the node sent nothing and did not answer the recheck
    unknown   neither a fault nor a proof

Only a node that has proven everything gets a vote. The host performs effects immediately and in order, and reports back with
events; it may end a round at any time with `Close`. It must persist a `Keep` before it sends the following `Reply`: otherwise a
restart loses an acknowledged proof, and the node a vote.
Source: docs/spec/proofs.md, "Witnesses".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, assert_never

from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.proofs.audit import Asked, Judged, Outcome, verify
from dds.proofs.challenge import SegmentFacts, Target
from dds.proofs.evidence import verify_evidence
from dds.proofs.scan import is_opened
from dds.wire.audit import AuditReply
from dds.wire.evidence import InvalidAnswer, encode_evidence
from dds.wire.ledger import BATCH_MAX, LossFound
from dds.wire.scan import ScanReply, open_scan

MESSAGES_PER_NODE_MAX: Final = 24  # an answer in four parts, sent six times
WAITING_MAX: Final = 64  # messages, from all nodes, that wait for their challenge to be looked up
RECHECKED_NODES_MAX: Final = 256  # per epoch; every witness picks the same ones
RECHECKED_LEAVES_MAX: Final = 8  # per node
ACCUSATIONS_MAX: Final = 16  # per epoch
HEARD_WHILE_CUT_OFF_MAX: Final = 1  # nodes of other operators; one may be behind the same router
NO_LEAF: Final = Target(b"", 0, 0, 0)  # the recheck of a challenge with only rooms or scans; any reply counts as HELD


class LeafOutcome(Enum):
    """The result of asking a node directly for a leaf."""

    HELD = "held"
    LOST = "lost"  # the node answered but could not provide the leaf
    OFFLINE = "offline"
    UNKNOWN = "unknown"


# -- events -----------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class MessageReceived:
    """An authenticated node sent `raw`; `request` identifies the pending reply."""

    request: int
    node_id: bytes
    raw: bytes
    scan_secret: bytes = b""  # for a ScanMessage: this witness's secret, constant throughout the epoch


@dataclass(frozen=True, slots=True)
class Derived:
    """A node's challenge; None if it has none or the lookup failed."""

    node_id: bytes
    asked: Asked | None


@dataclass(frozen=True, slots=True)
class RecheckDue:
    """It is late in the epoch: recheck the nodes that have not passed."""


@dataclass(frozen=True, slots=True)
class Rechecked:
    node_id: bytes
    found: tuple[tuple[Target, LeafOutcome], ...]


@dataclass(frozen=True, slots=True)
class FoundLost:
    """The node twice failed to provide a leaf that a possession proof pointed to, or it dropped a room's data."""

    node_id: bytes
    target: Target


@dataclass(frozen=True, slots=True)
class Unproven:
    """The node twice provided neither a matching possession proof nor the share's leaves, or no room. It loses this vote."""

    node_id: bytes


@dataclass(frozen=True, slots=True)
class WitnessesCalled:
    """This witness has called others of the committee. It counts as isolated until one of them answers."""

    is_answered: bool


@dataclass(frozen=True, slots=True)
class Close:
    """End the round; later messages are refused."""


Event = MessageReceived | Derived | RecheckDue | Rechecked | FoundLost | Unproven | WitnessesCalled | Close


# -- effects ----------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Derive:
    """Look up the node's challenge."""

    node_id: bytes


@dataclass(frozen=True, slots=True)
class Reply:
    request: int
    reply: AuditReply | ScanReply


@dataclass(frozen=True, slots=True)
class Refuse:
    request: int
    why: str


@dataclass(frozen=True, slots=True)
class Keep:
    """Persist a node's progress. Bit i of `proven` stands for target i of `asked`; a scan counts as the last."""

    number: int
    asked: int
    proven: int


@dataclass(frozen=True, slots=True)
class Recheck:
    """Ask the node for these leaves, once."""

    asked: Asked
    targets: tuple[Target, ...]


@dataclass(frozen=True, slots=True)
class CheckRoom:
    """Ask the node for the head or log of one of `asked.rooms`; report a failure as `FoundLost` or `Unproven`."""

    asked: Asked


@dataclass(frozen=True, slots=True)
class Accuse:
    evidence: bytes


@dataclass(frozen=True, slots=True)
class Vote:
    """`passed`: a bitmap by node number."""

    passed: bytes
    losses: tuple[LossFound, ...]


Effect = Derive | Reply | Refuse | Keep | Recheck | CheckRoom | Accuse | Vote


# -- the machine ------------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Node:
    number: int
    asked: Asked | None = None
    known_count: int = 0  # number of targets while `asked` is None: after a restart or a pass
    proven: int = 0  # bit i: target i
    wrong: bool = False
    heard: bool = False
    messages: int = 0
    deriving: bool = False
    scan_root: bytes = b""
    looked: dict[Target, LeafOutcome] = field(default_factory=dict)
    found_lost: tuple[Target, ...] = ()
    is_unproven: bool = False  # failed a possession proof or a room check
    is_room_checked: bool = False

    @property
    def has_passed(self) -> bool:
        count = self.asked.proofs if self.asked else self.known_count
        return count > 0 and self.proven == (1 << count) - 1

    def missing(self) -> tuple[Target, ...]:
        targets = self.asked.targets if self.asked else ()
        return tuple(target for at, target in enumerate(targets) if not self.proven >> at & 1)


@dataclass(frozen=True, slots=True)
class _Public:
    """The public facts that refute a false statement in this epoch."""

    network: str
    epochs: tuple[int, int]
    segments: Mapping[bytes, SegmentFacts]

    def segment(self, segment_id: bytes) -> SegmentFacts | None:
        return self.segments.get(segment_id)


class AuditRound:
    """One witness in one epoch."""

    def __init__(self, epoch: int, beacon: bytes, nodes: Mapping[bytes, int], *, heard_all: bool = True) -> None:
        """`nodes` maps the NodeID of each node with a challenge in `epoch` to its number.

        `heard_all`: whether the witness started early enough in the epoch to hear every answer. If not, it votes only when all
        nodes have passed, so that an answer that it missed never counts against a node.
        """
        self.epoch, self._heard_all = epoch, heard_all
        self.scanned: set[bytes] = set()  # the segments of all scans known to be due
        self._beacon = beacon
        self._nodes = {node_id: _Node(number) for node_id, number in nodes.items()}
        self._waiting: list[MessageReceived] = []
        self._accused: set[bytes] = set()
        self._late = self._closed = self._is_isolated = False

    def restore(self, number: int, asked: int, proven: int) -> None:
        """Restore the progress that a `Keep` recorded before a restart."""
        for node in self._nodes.values():
            if node.number == number:
                node.known_count, node.proven, node.heard = asked, proven, True

    def step(self, event: Event) -> tuple[Effect, ...]:
        match event:
            case MessageReceived():
                return tuple(self._message(event))
            case Derived():
                return tuple(self._derived(event))
            case RecheckDue():
                return tuple(self._look_again())
            case Rechecked():
                return tuple(self._looked_again(event))
            case FoundLost():
                return tuple(self._found_lost(event))
            case Unproven():
                if not self._closed and event.node_id in self._nodes:
                    self._nodes[event.node_id].is_unproven = True
                return ()
            case WitnessesCalled():
                self._is_isolated = not event.is_answered
                return ()
            case Close():
                return tuple(self._close())
            case _:
                assert_never(event)

    def outcome(self, node_id: bytes) -> Outcome:
        """The node's outcome so far."""
        node = self._nodes[node_id]
        if node.has_passed and not node.is_unproven:
            return Outcome.FAIL if node.found_lost else Outcome.PASS
        if node.wrong or node.found_lost or LeafOutcome.LOST in node.looked.values():
            return Outcome.FAIL
        return Outcome.OFFLINE if not node.heard and LeafOutcome.OFFLINE in node.looked.values() else Outcome.UNKNOWN

    def outcomes(self) -> dict[Outcome, int]:
        """The number of nodes with each outcome."""
        counts = dict.fromkeys(Outcome, 0)
        for node_id in self._nodes:
            counts[self.outcome(node_id)] += 1
        return counts

    def is_cut_off(self, own: Collection[int]) -> bool:
        """Whether this witness reached nodes that had their leaves, but nearly nobody reached it; or whether it has had no
        contact at all, as while the only relay is down.

        `own`: the numbers of its operator's nodes, which may share its router. The limit is a count and not a share, so that
        no crowd of silent nodes can make a witness abstain that honest nodes reach.
        """
        others = [node for node in self._nodes.values() if node.number not in own]
        heard = sum(node.heard for node in others)
        unheard = sum(not node.heard and LeafOutcome.HELD in node.looked.values() for node in others)
        return (heard <= HEARD_WHILE_CUT_OFF_MAX and unheard > heard) or (self._is_isolated and not heard)

    def has_unheard(self) -> bool:
        """Whether some node has sent no answer."""
        return not all(node.heard for node in self._nodes.values())

    def may_be_cut_off(self) -> bool:
        """Whether `is_cut_off` can be true, whichever nodes are its operator's."""
        return self._is_isolated or any(
            not node.heard and LeafOutcome.HELD in node.looked.values() for node in self._nodes.values()
        )

    # -- answers

    def _message(self, came: MessageReceived) -> Iterator[Effect]:
        node = self._nodes.get(came.node_id)
        if node is None or self._closed:
            yield Refuse(came.request, f"this node has no challenge in epoch {self.epoch}, or the epoch has ended")
        elif node.messages >= MESSAGES_PER_NODE_MAX:
            yield Refuse(came.request, f"a node may send at most {MESSAGES_PER_NODE_MAX} messages per epoch")
        elif node.has_passed:
            yield Reply(
                came.request, ScanReply(None) if came.scan_secret else AuditReply(node.known_count, node.known_count, 0)
            )
        elif node.asked is not None:
            node.messages += 1
            yield from self._judge(node, node.asked, came)
        elif len(self._waiting) >= WAITING_MAX:
            yield Refuse(came.request, "too many answers at once; try again")
        else:
            node.messages += 1
            self._waiting.append(came)
            yield from self._derive(came.node_id, node)

    def _derive(self, node_id: bytes, node: _Node) -> Iterator[Effect]:
        if not node.deriving:
            node.deriving = True
            yield Derive(node_id)

    def _derived(self, event: Derived) -> Iterator[Effect]:
        node = self._nodes[event.node_id]
        node.deriving = False
        if node.asked is None and event.asked is not None:
            node.asked = event.asked
            self.scanned.update(segment_id for segment_id, _, _ in event.asked.scan)
            if node.known_count != event.asked.proofs:
                node.proven = 0  # the restored progress belongs to a different challenge
        mine = [came for came in self._waiting if came.node_id == event.node_id]
        self._waiting = [came for came in self._waiting if came.node_id != event.node_id]
        asked = node.asked
        for came in mine:
            if asked is None:
                yield Refuse(came.request, "cannot look up this node's challenge now; try again")
            else:
                yield from self._judge(node, asked, came)
        if self._late:
            yield from self._recheck(node)

    def _judge(self, node: _Node, asked: Asked, came: MessageReceived) -> Iterator[Effect]:
        if self._closed:
            yield Refuse(came.request, f"epoch {self.epoch} is over")
            return
        yield from self._scan(node, asked, came) if came.scan_secret else self._answer(node, asked, came)
        if node.has_passed:  # the challenge is no longer needed: free its memory
            node.known_count, node.asked = asked.proofs, None

    def _scan(self, node: _Node, asked: Asked, came: MessageReceived) -> Iterator[Effect]:
        """Accept one root per epoch: with several, a node could retry until only leaves that it has are sampled."""
        try:
            message = open_scan(came.raw)
        except FormatError as error:
            yield Refuse(came.request, error.message)
            return
        bit, draw = 1 << len(asked.targets), tagged_hash(b"dds/scan-draw/v1", came.scan_secret, came.node_id, message.root)
        node.scan_root = node.scan_root or message.root
        if not asked.scan or node.proven & bit:
            yield Reply(came.request, ScanReply(None))
        elif message.root != node.scan_root:
            yield Refuse(came.request, f"this node already sent a different scan root in epoch {self.epoch}")
        elif not message.openings:
            yield Reply(came.request, ScanReply(draw))
        elif is_opened(asked, message.root, draw, message.openings):
            node.proven |= bit
            yield Keep(node.number, asked.proofs, node.proven)
            yield Reply(came.request, ScanReply(None))
        else:
            node.wrong = True
            yield Refuse(came.request, "the sealed leaves do not match the root of this node's scan")

    def _answer(self, node: _Node, asked: Asked, came: MessageReceived) -> Iterator[Effect]:
        judged = verify(came.raw, asked)
        if judged.problem:
            yield Refuse(came.request, judged.problem)
            return
        if asked.rooms and not node.is_room_checked:  # it has answered, so it knows its witnesses
            node.is_room_checked = True
            yield CheckRoom(asked)
        node.heard = True
        node.wrong = node.wrong or bool(judged.wrong)
        before = node.proven
        for at, target in enumerate(asked.targets):
            node.proven |= (target in judged.passed) << at
        if not asked.targets and not asked.scan:  # only rooms, which the witness checks itself
            node.proven = 1
        if node.proven != before:
            yield Keep(node.number, asked.proofs, node.proven)
        yield from self._accusations(asked, judged)
        wrong = len(judged.wrong) + judged.unasked
        yield Reply(came.request, AuditReply(asked.proofs, node.proven.bit_count(), wrong))

    def _accusations(self, asked: Asked, judged: Judged) -> Iterator[Effect]:
        public = _Public(asked.network, (asked.epoch, asked.epoch), asked.segments)
        for _, statement in judged.wrong:
            evidence = encode_evidence(InvalidAnswer(judged.signed, statement))
            finding = verify_evidence(evidence, public)
            if finding and finding.digest not in self._accused and len(self._accused) < ACCUSATIONS_MAX:
                self._accused.add(finding.digest)
                yield Accuse(evidence)

    # -- rechecks

    def _look_again(self) -> Iterator[Effect]:
        """Recheck in an order that all witnesses share, so that they pick the same nodes if not all can be asked."""
        self._late = True
        silent = [node_id for node_id, node in self._nodes.items() if not node.has_passed]
        silent.sort(key=lambda node_id: tagged_hash(b"dds/recheck-order/v1", self._beacon, node_id))
        for node_id in silent[:RECHECKED_NODES_MAX]:
            node = self._nodes[node_id]
            if node.asked is None:
                yield from self._derive(node_id, node)
            else:
                yield from self._recheck(node)

    def _recheck(self, node: _Node) -> Iterator[Effect]:
        if node.asked is not None and (missing := node.missing()):
            yield Recheck(node.asked, missing[:RECHECKED_LEAVES_MAX])
        elif node.asked is not None and not node.heard:  # or a witness that is cut off from such nodes would never know it
            yield Recheck(node.asked, (NO_LEAF,))

    def _looked_again(self, event: Rechecked) -> Iterator[Effect]:
        if not self._closed:
            self._nodes[event.node_id].looked.update(event.found)
        return iter(())

    def _found_lost(self, event: FoundLost) -> Iterator[Effect]:
        """The node keeps its pass bit: the ledger revokes the pass if a quorum reports the same loss."""
        if not self._closed and event.node_id in self._nodes:
            self._nodes[event.node_id].found_lost += (event.target,)
        return iter(())

    # -- the vote

    def _close(self) -> Iterator[Effect]:
        if self._closed:
            return
        self._closed = True
        passed = sum(1 << node.number for node in self._nodes.values() if node.has_passed and not node.is_unproven)
        losses = sorted({loss for node in self._nodes.values() for loss in _losses(node)})
        if self._heard_all or all(node.has_passed for node in self._nodes.values()):
            bitmap = passed.to_bytes((passed.bit_length() + 7) // 8, "little")
            yield Vote(bitmap, tuple(LossFound(*loss) for loss in losses[:BATCH_MAX]))
        for came in self._waiting:
            yield Refuse(came.request, f"epoch {self.epoch} is over")
        self._waiting.clear()


def _losses(node: _Node) -> Iterator[tuple[int, bytes, int]]:
    """The targets that the node failed to provide in a recheck and did not prove later."""
    yield from ((node.number, target.segment_id, target.index) for target in node.found_lost)
    missing = set(node.missing())
    for target, held in node.looked.items():
        if held is LeafOutcome.LOST and target in missing:
            yield node.number, target.segment_id, target.index
