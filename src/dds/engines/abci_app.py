"""The ABCI 2.0 application for CometBFT v0.38, backed by a Replica.

Only FinalizeBlock changes the state, only Commit makes it durable, and all other calls only read. A block that was finalized
but not committed is forgotten when it is finalized again, so a restart of either side replays to the same root. No network I/O;
not thread-safe.
Source: CometBFT v0.38, spec/abci; docs/spec/ledger.md, "Blocks".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from dds import __version__
from dds.engines.abci_pb2 import (
    Empty,
    ExecTxResult,
    ProofOp,
    ProofOps,
    PublicKey,
    Request,
    RequestCheckTx,
    RequestEcho,
    RequestFinalizeBlock,
    RequestInitChain,
    RequestPrepareProposal,
    RequestProcessProposal,
    RequestQuery,
    Response,
    ResponseCheckTx,
    ResponseCommit,
    ResponseEcho,
    ResponseFinalizeBlock,
    ResponseInfo,
    ResponseInitChain,
    ResponsePrepareProposal,
    ResponseQuery,
    ResponseVerdict,
    ValidatorUpdate,
)
from dds.engines.abci_snapshots import Snapshots
from dds.engines.abci_wire import milliseconds
from dds.engines.port import FOUNDED, Instance
from dds.engines.replica import CONVERSION, Replica
from dds.ledger.genesis import Genesis, hash_of
from dds.ledger.host_records import Hosting
from dds.ledger.machine import BlockResult, TxResult
from dds.ledger.records import HOSTING
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.hashing import sha256
from dds.primitives.varint import encode_varint
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.wire.codec import encode
from dds.wire.ledger import ExpelHost
from dds.wire.ledger_api import KEY_BYTES_MAX

APP_VERSION: Final = 1
REFUSED: Final = 1  # the code of every refusal; `codespace` has the reason
ACCEPT: Final = 1
REJECT_PROPOSAL: Final = 2
VOTING_POWER: Final = 10  # of every validator
ADDRESS_BYTES: Final = 20
ENTRY_PATH: Final = "/entry"
PROOF_TYPE: Final = "dds/bucket-tree/v1"


class Watcher(Protocol):
    """Receives the outcomes of transactions, on the application's thread."""

    def refused(self, raw: bytes, refusal: TxResult) -> None:
        """The transaction was refused by, or dropped from, the mempool."""

    def committed(self, height: int, txs: Sequence[bytes], result: BlockResult) -> None:
        """The block is durable."""


@dataclass(frozen=True, slots=True)
class _Block:
    height: int
    txs: Sequence[bytes]
    result: BlockResult


def chain_id(genesis: Genesis, instance: Instance = FOUNDED) -> str:
    """Derive the chain id from the genesis, so that votes for one ledger, or one run of it, are invalid for any other."""
    return f"dds-{hash_of(genesis).hex()[:32]}" + (f"-{instance.name}" if instance.name else "")


def validators_of(hosting: Hosting | None, instance: Instance) -> frozenset[bytes]:
    """The hosts that are not expelled. None if the operators manage the validators themselves."""
    found = hosting or Hosting()
    keys = frozenset(instance.founders) if found.present is None or not instance.founders else found.present.keys
    return keys.difference(found.expelled) or keys  # CometBFT stops without a validator


def app_state(genesis: Genesis) -> str:
    """CometBFT's genesis document carries this as `app_state`: the JSON string of our genesis' hash."""
    return hash_of(genesis).hex()


class Application:
    def __init__(
        self, replica: Replica, watcher: Watcher, shelf: CheckpointDirectory | None = None, instance: Instance = FOUNDED
    ) -> None:
        """`shelf` holds the checkpoints offered to new validators."""
        self._replica, self._instance = replica, instance
        self._snapshots = Snapshots(replica, shelf)
        self._watcher = watcher
        self._block: _Block | None = None  # finalized, not committed

    def answer(self, request: Request) -> Response:
        """
        Raises:
            DDSError: no correct answer is possible; the caller ends the connection, and CometBFT stops.
        """
        kind = request.WhichOneof("value")
        assert kind is not None, "frames without a known request are refused before"
        return _HANDLERS[kind](self, request)

    def close(self) -> None:
        """Abandon any unfinished snapshot, after the last request."""
        self._snapshots.abandon()

    # -- consensus ----------------------------------------------------------------------------------------------------------

    def _init_chain(self, request: RequestInitChain) -> ResponseInitChain:
        self._snapshots.abandon()
        genesis, first = self._replica.genesis, self._instance.first_height
        chain = chain_id(genesis, self._instance)
        stated = request.app_state_bytes.decode(errors="replace").strip()
        if stated != f'"{app_state(genesis)}"' or request.chain_id != chain:
            raise ConfigError(
                f"CometBFT's genesis belongs to another ledger: it says {request.chain_id} and {stated[:80]}, ours are "
                f'{chain} and "{app_state(genesis)}"'
            )
        if (request.initial_height or 1) != first or self._replica.height != first - 1:
            raise ConfigError(f"the chain begins at {request.initial_height}, our ledger is at {self._replica.height}")
        return ResponseInitChain(app_hash=self._replica.root)

    def _prepare_proposal(self, request: RequestPrepareProposal) -> ResponsePrepareProposal:
        """Propose a block without the transactions that would have no effect: malformed ones, and those with a wrong nonce."""
        if self._replica.needs_conversion:
            return ResponsePrepareProposal(txs=[CONVERSION])
        txs = _within(request.txs, request.max_tx_bytes)
        return ResponsePrepareProposal(txs=self._replica.fitting(milliseconds(request.time), txs))

    def _process_proposal(self, request: RequestProcessProposal) -> ResponseVerdict:
        """Accept a block if every transaction is valid, signed and canonical. This depends only on bytes, so all nodes
        agree. A ledger that needs conversion accepts only that, and earlier releases reject it as malformed.
        """
        if self._replica.needs_conversion:
            return ResponseVerdict(status=ACCEPT if list(request.txs) == [CONVERSION] else REJECT_PROPOSAL)
        problems = self._replica.screen(list(request.txs))
        return ResponseVerdict(status=REJECT_PROPOSAL if any(problems) else ACCEPT)

    def _finalize_block(self, request: RequestFinalizeBlock) -> ResponseFinalizeBlock:
        self._snapshots.abandon()
        if self._block is not None:
            self._replica.abandon()
            self._block = None
        if request.height != self._replica.height + 1:
            raise InputError(f"asked to finalize block {request.height} on top of {self._replica.height}")
        txs = list(request.txs)
        before = validators_of(self._replica.find(HOSTING), self._instance)
        accused = {each.validator.address for each in request.misbehavior}
        expelled = [ExpelHost(key) for key in sorted(before) if sha256(key)[:ADDRESS_BYTES] in accused]
        result = self._replica.apply(request.height, milliseconds(request.time), txs, own=expelled)
        result = BlockResult(result.results[: len(txs)], result.events)
        self._block = _Block(request.height, txs, result)
        after = validators_of(self._replica.find_next(HOSTING), self._instance)
        updates = [
            ValidatorUpdate(pub_key=PublicKey(ed25519=key), power=VOTING_POWER * (key in after))
            for key in sorted(before ^ after)
        ]
        return ResponseFinalizeBlock(
            tx_results=[_exec_result(each) for each in result.results],
            validator_updates=updates,
            app_hash=self._replica.root_next,
        )

    def _commit(self) -> ResponseCommit:
        """Commit the block, and let CometBFT prune the blocks that this ledger has pruned."""
        if self._block is None:
            raise InputError("asked to commit, with no block finalized")
        block, self._block = self._block, None
        self._replica.commit()
        self._watcher.committed(block.height, block.txs, block.result)
        first = self._replica.store.kept().first_height
        return ResponseCommit(retain_height=first if 1 < first <= block.height else 0)

    # -- mempool ------------------------------------------------------------------------------------------------------------

    def begin_mempool(self) -> None:
        """Reset the admission state, because a newly connected mempool is empty."""
        self._replica.forget_admitted()

    def _check_tx(self, request: RequestCheckTx) -> ResponseCheckTx:
        """Admit any transaction that will consume its nonce, even if its rule refuses it, as every engine does."""
        refusal = self._replica.admit(request.tx)
        if refusal is None:
            return ResponseCheckTx()
        self._watcher.refused(request.tx, refusal)
        return ResponseCheckTx(code=REFUSED, codespace=refusal.code, log=refusal.message)

    # -- queries ------------------------------------------------------------------------------------------------------------

    def _info(self) -> ResponseInfo:
        has_begun = self._replica.height >= self._instance.first_height  # otherwise CometBFT must send InitChain
        return ResponseInfo(
            data="dds",
            version=__version__,
            app_version=APP_VERSION,
            last_block_height=self._replica.height if has_begun else 0,
            last_block_app_hash=self._replica.root if has_begun else b"",
        )

    def _query(self, request: RequestQuery) -> ResponseQuery:
        """Return a state entry by key, with its proof under the current root. An absent entry has no value."""
        height = self._replica.height
        if request.path != ENTRY_PATH:
            return ResponseQuery(code=REFUSED, codespace="no-such-path", log=f"the only path is {ENTRY_PATH}", height=height)
        if request.height not in (0, height):
            return ResponseQuery(code=REFUSED, codespace="no-such-height", log=f"only height {height} is kept", height=height)
        if not 0 < len(request.data) <= KEY_BYTES_MAX:
            log = f"a key has 1 to {KEY_BYTES_MAX} bytes, not {len(request.data)}"
            return ResponseQuery(code=REFUSED, codespace="no-such-key", log=log, height=height)
        ((value, proof),) = self._replica.prove_many([request.data]).entries
        op = ProofOp(type=PROOF_TYPE, key=request.data, data=encode(proof))
        return ResponseQuery(key=request.data, value=value or b"", proof_ops=ProofOps(ops=[op]), height=height)

    def _echo(self, request: RequestEcho) -> ResponseEcho:
        return ResponseEcho(message=request.message)


Handler = Callable[[Application, Request], Response]

_HANDLERS: Final[dict[str, Handler]] = {
    "echo": lambda app, request: Response(echo=app._echo(request.echo)),
    "flush": lambda _app, _request: Response(flush=Empty()),
    "info": lambda app, _request: Response(info=app._info()),
    "init_chain": lambda app, request: Response(init_chain=app._init_chain(request.init_chain)),
    "query": lambda app, request: Response(query=app._query(request.query)),
    "check_tx": lambda app, request: Response(check_tx=app._check_tx(request.check_tx)),
    "commit": lambda app, _request: Response(commit=app._commit()),
    "prepare_proposal": lambda app, request: Response(prepare_proposal=app._prepare_proposal(request.prepare_proposal)),
    "process_proposal": lambda app, request: Response(process_proposal=app._process_proposal(request.process_proposal)),
    "finalize_block": lambda app, request: Response(finalize_block=app._finalize_block(request.finalize_block)),
    # Vote extensions are unused, and an honest node's vote is never refused.
    "extend_vote": lambda _app, _request: Response(extend_vote=Empty()),
    "verify_vote_extension": lambda _app, _request: Response(verify_vote_extension=ResponseVerdict(status=ACCEPT)),
    "list_snapshots": lambda app, _request: Response(list_snapshots=app._snapshots.list()),
    "offer_snapshot": lambda app, request: Response(offer_snapshot=app._snapshots.offer(request.offer_snapshot)),
    "load_snapshot_chunk": lambda app, request: Response(load_snapshot_chunk=app._snapshots.load(request.load_snapshot_chunk)),
    "apply_snapshot_chunk": lambda app, request: Response(
        apply_snapshot_chunk=app._snapshots.apply(request.apply_snapshot_chunk)
    ),
}


def _exec_result(result: TxResult) -> ExecTxResult:
    """Only the code is hashed into the next block; `log` and `codespace` are for people."""
    return ExecTxResult(code=0 if result.ok else REFUSED, codespace=result.code, log=result.message)


def _within(txs: Iterable[bytes], bytes_max: int) -> list[bytes]:
    """Return the longest prefix that fits, measured as CometBFT does: as a protobuf list."""
    kept, used = [], 0
    for raw in txs:
        used += 1 + len(encode_varint(len(raw))) + len(raw)
        if used > bytes_max:
            break
        kept.append(raw)
    return kept
