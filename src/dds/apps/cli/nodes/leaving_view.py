"""Describes the progress of a graceful exit, when the stake is released, and the operator's next steps."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.ledger_text import facts
from dds.apps.cli.common.session import Session, command_hint
from dds.primitives.ids import account_text
from dds.primitives.money import short_tokens
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import period_text

if TYPE_CHECKING:
    from collections.abc import Callable

    from dds.ledger.params import Params
    from dds.ledger.records import Node, Operator
    from dds.storage.homes.home import NodeConfig, NodeHome
    from dds.storage.node_state.exit_state import ExitProgress

ASKED_EPOCHS: Final = 3  # after the last handover, witnesses may still audit the share and reveal secrets


@dataclass(frozen=True, slots=True)
class LeavingView:
    """A snapshot of a graceful exit. `stake` is None for an unpaid node."""

    is_leaving: bool
    is_running: bool
    notes: ExitProgress | None
    stake: Stake | None = None
    steps: list[str] = field(default_factory=list)

    @property
    def shares(self) -> int | None:
        """The number of shares left here; None if not known yet."""
        if self.stake is not None:
            return self.stake.node.assignments
        return None if self.notes is None else self.notes.left

    @property
    def is_empty(self) -> bool:
        """Whether the node has recorded that everything is handed over."""
        return self.is_leaving and self.notes is not None and self.notes.empty_epoch >= 0

    @property
    def holding(self) -> str:
        if self.stake is not None:
            return _shares(self.stake.node.assignments, self.stake.node.promised_bytes)
        return "all of its shares" if self.notes is None else _shares(self.notes.left, self.notes.left_bytes)

    @property
    def progress(self) -> str:
        """Format the progress as one line."""
        notes = self.notes
        if not self.is_leaving:
            return "no exit is in progress"
        if self.is_empty:
            return "everything is handed over"
        if notes is None:
            return f"about to hand over {self.holding}"
        return f"{notes.handed:,} handed over ({human_bytes(notes.handed_bytes)}), {self.holding} left"

    def text(self) -> str:
        pairs = [("leaving", self.progress)]
        if self.is_leaving and self.notes is not None:
            pairs += [("waiting", f"{_shares(count)}: {why}") for why, count in self.notes.waiting.items()]
            if self.notes.problem:
                pairs.append(("problem", self.notes.problem))
        if self.stake is not None:
            pairs += self.stake.pairs()
        return facts(pairs)

    def to_dict(self) -> dict[str, Any]:
        notes = self.notes if self.is_leaving else None
        return {
            "leaving": self.is_leaving,
            "empty": self.is_empty,
            "running": self.is_running,
            "shares": self.shares,
            "handed": notes.handed if notes else 0,
            "handed_bytes": notes.handed_bytes if notes else 0,
            "waiting": notes.waiting if notes else {},
            "problem": notes.problem if notes else "",
            "stake": None if self.stake is None else self.stake.to_dict(),
            "next": self.steps,
        }


@dataclass(frozen=True, slots=True)
class Stake:
    """A node and its operator on the ledger, in one epoch."""

    node: Node
    operator: Operator
    others: int  # the operator's other nodes that have obligations or a pool
    params: Params
    epoch: int

    def pairs(self) -> list[tuple[str, str]]:
        node = self.node
        pairs = [("collateral", f"{short_tokens(node.pool_free)} free, {short_tokens(node.pool_locked)} locked for shares")]
        if self.operator.bond:
            wait = period_text(self.params.unbonding_epochs, self.params)
            pairs.append(("bond", f"{short_tokens(self.operator.bond)}, returned {wait} after you unbond it"))
        for part in self.operator.unbonding:
            left = part.release_epoch - self.epoch
            pairs.append(
                ("bond", f"{short_tokens(part.amount)} free " + (f"in {period_text(left, self.params)}" if left > 0 else "now"))
            )
        return pairs

    def to_dict(self) -> dict[str, Any]:
        parts = [{"amount": part.amount, "release_epoch": part.release_epoch} for part in self.operator.unbonding]
        return {
            "node": self.node.number,
            "epoch": self.epoch,
            "collateral_free": self.node.pool_free,
            "collateral_locked": self.node.pool_locked,
            "bond": self.operator.bond,
            "unbonding": parts,
        }

    def steps(self, command: Callable[[str], str]) -> list[str]:
        """List the operator's next steps, as far as the ledger allows them now. `command` formats a command for the
        operator.
        """
        node, operator, said = self.node, self.operator, []
        if node.pool_free:
            said.append(f"withdraw the free collateral: {command(f'stake drain {node.number} all')}")
        if operator.bond and not (node.assignments or node.promised_bytes or self.others):
            said.append(f"{'then ' if node.pool_free else ''}start unbonding: {command('stake unbond all')}")
        if any(part.release_epoch <= self.epoch for part in operator.unbonding):
            said.append(f"collect the bond: {command('stake release')}")
        return said


def _shares(count: int, size: int = 0) -> str:
    text = f"{count:,} share{'' if count == 1 else 's'}"
    return f"{text} ({human_bytes(size)})" if size else text


def look(session: Session, config: NodeConfig, files: NodeHome, *, is_running: bool) -> LeavingView:
    """
    Raises:
        DDSError: its ledger cannot be asked, or does not know it.
    """
    from dds.primitives.ids import id_text
    from dds.storage.homes.keyfile import load_key
    from dds.storage.node_state.exit_state import ExitFiles

    wishes = ExitFiles(files.root)
    view = LeavingView(wishes.is_wished(), is_running, wishes.notes())
    node_id = id_text(load_key(files.key_file).public)

    async def ask(desk: LedgerSession) -> tuple[Stake, Callable[[str], str]]:
        from dds.ledger.records import NODES, OPERATORS, number_key

        node, params, epoch = await desk.node(node_id), await desk.params(), (await desk.chain()).epoch
        operator = await desk.client.find(OPERATORS, node.operator)
        assert operator is not None, "a node has one"
        siblings = await desk.find_many(NODES, [number_key(number) for number in operator.nodes if number != node.number])
        busy = sum(bool(each and (each.promised_bytes or each.pool_free or each.pool_locked)) for each in siblings)
        return Stake(node, operator, busy, params, epoch), _typed_by(desk, node.operator)

    stake, command = with_ledger(session, ask, node=config)
    steps = stake.steps(command) if view.is_leaving else []
    if view.is_empty and view.notes is not None:
        if stake.node.assignments or stake.node.promised_bytes:
            steps.append("wait until the ledger closes this node's unused reservations, then unbond")
        left = view.notes.empty_epoch + max(ASKED_EPOCHS, stake.params.release_epochs) - stake.epoch
        when = f"in {period_text(left, stake.params)}; until then it may still be audited" if left > 0 else "now"
        steps.append(f"shut the node down {when}")
    return LeavingView(view.is_leaving, is_running, view.notes, stake, steps)


def _typed_by(desk: LedgerSession, operator: bytes) -> Callable[[str], str]:
    """Return a formatter for the operator's commands: with the right wallet, or for another machine if this home lacks it."""
    from dds.apps.cli.common.ledger_session import wallet_file, wallets
    from dds.primitives.errors import DDSError
    from dds.storage.homes.keyfile import load_key
    from dds.storage.homes.working_key import working_key_of

    if (info := working_key_of(desk.home)) is not None and info.root == operator:  # its heir acts for it
        return partial(_with_option, desk.session, "")
    keys = {"": desk.home.identity_file} | {f" --wallet {name}": wallet_file(desk.home, name) for name in wallets(desk.home)}
    for option, path in keys.items():
        with suppress(DDSError):
            if path.exists() and load_key(path).public == operator:
                return partial(_with_option, desk.session, option)
    return lambda words: f"dds {words}, with the wallet of {account_text(operator)}"


def _with_option(session: Session, option: str, words: str) -> str:
    return command_hint(words + option, session)
