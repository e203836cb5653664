"""What the ledger commands share: opening the ledger, wallets, resolving accounts, nodes and contracts, and sending.

A wallet is a key, and its public half is the account. The home's identity signs unless --wallet names another. Arguments are
resolved before anything is signed, and results are reported from the ledger's reply.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, TypeVar

import typer

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.further_keys import sync_further_keys
from dds.apps.cli.common.session import Session, command_hint, fields, plain, run_async
from dds.primitives.errors import ConfigError, DDSError, InputError, LedgerRefused, NotFoundError
from dds.primitives.ids import ID_TEXT_CHARS, SHORT_ID_CHARS, id_text, parse_account, parse_id
from dds.primitives.node_names import node_label
from dds.storage.homes.addresses import NO_LEDGER_HINT

if TYPE_CHECKING:
    from dds.ledger.events import Event
    from dds.ledger.params import Params
    from dds.ledger.records import Chain, Contract, Node, Table, V
    from dds.ledger_client.client import LedgerClient
    from dds.ledger_client.results import TxDone
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import Home, NodeConfig
    from dds.wire.ledger import AnyBody

_SHORT_ID = re.compile(rf"[a-z2-7]{{{SHORT_ID_CHARS},{ID_TEXT_CHARS - 1}}}")
T = TypeVar("T")
NAMESAKES_SHOWN_MAX: Final = 8  # nodes in one message
WALLET_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
JOURNAL_DIR: Final = "sent"  # in the home: transactions that were sent, but whose outcome is unknown
IDENTITY: Final = "identity"  # the wallet name of the home's own key
HINTS: Final = {  # by refusal code
    "insufficient-balance": "check the balance with: dds wallet show",
    "no-such-account": "an account is created by the first transfer to it; show yours with: dds wallet show",
    "bad-nonce": "another command is sending from this account; try again",
    "not-the-operator": "if a wallet of this home is the operator, pass --wallet NAME; list them with: dds wallet list",
}

UNSETTLED_HINT: Final = "the transaction may still complete; repeat the same command to finish it without paying twice"
UNSEEN: Final = "if it is mistyped rather than new, the tokens are lost"
REPEATED: Final = "The interrupted transaction completed. Running the command again sends a new one."

WalletOption = Annotated[
    str | None, typer.Option("--wallet", metavar="NAME", help="Wallet to use. [default: the home's identity]")
]
UnaskedOption = Annotated[bool, typer.Option("--yes", "-y", help="Has no effect: this command does not ask.")]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


def wallet_file(home: Home, name: str) -> Path:
    """
    Raises:
        InputError: the name is invalid.
    """
    if not WALLET_NAME.fullmatch(name) or name == IDENTITY:
        raise InputError(
            f"invalid wallet name: {name[:64]!r}",
            hint=f"use up to 63 letters a to z, digits, '.', '_' and '-'; {IDENTITY!r} is reserved",
        )
    return home.wallets_dir / f"{name}.key"


def wallet_key(home: Home, name: str | None) -> SigningKey:
    """Load a wallet's key, or without a name the home's identity, which is created at first use.

    Raises:
        InputError: the name is invalid.
        ConfigError: no such wallet, or a key file that others can read.
    """
    if name is None:
        return home.identity()
    from dds.storage.homes.keyfile import load_key

    path = wallet_file(home, name)
    if not path.exists():
        raise ConfigError(f"there is no wallet {name!r} in {home.root}", hint=f"create it with: dds wallet new --wallet {name}")
    return load_key(path)


def wallets(home: Home) -> list[str]:
    """List the names of the home's wallets in order, without its identity."""
    return sorted(path.stem for path in home.wallets_dir.glob("*.key")) if home.wallets_dir.is_dir() else []


def ledger_home(session: Session) -> Home:
    """The session's home, connected to a ledger.

    Raises:
        ConfigError: it is connected to no network, or names no ledger.
    """
    home = session.open_home()
    if not home.client_config().ledger:
        raise ConfigError(f"{home.root} names no ledger", hint=NO_LEDGER_HINT)
    return home


@dataclass(frozen=True)
class LedgerSession:
    """One command's connection to the ledger."""

    session: Session
    home: Home
    client: LedgerClient
    wallet: str | None = None

    @cached_property
    def key(self) -> SigningKey:
        """The signing key."""
        return wallet_key(self.home, self.wallet)

    async def params(self) -> Params:
        from dds.ledger.records import PARAMS

        found = await self.client.find(PARAMS)
        assert found is not None, "genesis puts them there"
        return found

    async def chain(self) -> Chain:
        from dds.ledger.records import CHAIN

        found = await self.client.find(CHAIN)
        assert found is not None, "genesis puts it there"
        return found

    async def find_many(self, table: Table[V], identifiers: Sequence[bytes]) -> list[V | None]:
        """Look up entries of one table, in the given order. None means proven absent."""
        return await self.client.find_many([(table, identifier) for identifier in identifiers])

    def account(self, text: str) -> bytes:
        """Resolve an account in this command's home, like `account_named`."""
        return account_named(self.home, text)

    async def is_unseen(self, text: str, account: bytes) -> bool:
        """Return whether `text` has no check digits, and the ledger has never seen it: it is new, or a typo."""
        from dds.ledger.records import ACCOUNTS

        return len(text) == ID_TEXT_CHARS and await self.client.find(ACCOUNTS, account) is None

    async def recipient(self, text: str) -> bytes:
        """Like `account`, for one that gets tokens. Raises InputError if nothing shows that it is typed correctly."""
        account = self.account(text)
        if await self.is_unseen(text, account):
            raise InputError(
                f"the account {text} has no check digits, and the ledger has never seen it: {UNSEEN}",
                hint="use the form with check digits, which its owner sees with: dds wallet show (in JSON: account_checked)",
            )
        return account

    async def staker(self, account: bytes | None = None) -> bytes:
        """The operator in whose name an account stakes, by default the wallet's: itself, or a key that it has replaced."""
        from dds.ledger_client.heirs import staking_account

        return await staking_account(self.client, account or self.key.public)

    async def payout(self, text: str | None) -> bytes:
        """Resolve the account that a node's pay goes to; the default is the operator."""
        return self.key.public if text is None else await self.recipient(text)

    async def node(self, text: str, *, any_name: bool = False) -> Node:
        """Resolve a node by its NodeID or the start of it, its number on the ledger, its name in this home's devnet, or its
        public name.

        Anybody can take any name, so a name stands only for a node of the wallet's operator. `any_name` lifts that, for
        commands that only show something.

        Raises:
            InputError: none of these, or it fits several nodes.
            NotFoundError: the ledger does not know it.
        """
        from dds.ledger.records import NODES, NUMBERS, number_key

        number: int | None = int(text) if text.isascii() and text.isdigit() and len(text) < 8 else None
        if number is None and len(text) != ID_TEXT_CHARS and text not in _devnet_nodes(self.home):
            number = await self._number_of(text, any_name=any_name)
        elif number is None:
            entry = await self.client.find(NUMBERS, node_id_of(self.home, text))
            number = None if entry is None else entry.number
        found = None if number is None else await self.client.find(NODES, number_key(number))
        if found is None:
            raise NotFoundError(
                f"node {text} is not registered on the ledger",
                hint="register it with 'dds stake register', or list nodes with 'dds market asks'",
            )
        return found

    async def _number_of(self, text: str, *, any_name: bool) -> int | None:
        """Resolve a name or the start of a NodeID. None: it is such a start, but of no registered node."""
        from dds.ledger_client.names import nodes_named

        is_start = _SHORT_ID.fullmatch(text.lower())
        nodes = await self._nodes()
        named = await nodes_named(self.client, text, nodes)
        owner = await self.staker() if named and not any_name else None
        usable = [each for each in named if any_name or each.operator == owner]
        begun = [each for each in nodes if is_start and id_text(each.node_id).startswith(text.lower())]
        if len(begun) > 1:
            raise InputError(f"several NodeIDs begin with {text}", hint="give the node's number, or its whole NodeID")
        if len(found := begun or usable) == 1:  # no name hides a NodeID
            return found[0].number
        if named:
            listed = ", ".join(node_label(each.node_id, "", each.number) for each in (usable or named)[:NAMESAKES_SHOWN_MAX])
            if usable:
                raise InputError(f"{len(usable):,} nodes are named {text!r}: {listed}", hint="give the node's number")
            raise InputError(
                f"no node of this wallet is named {text!r}, and anybody can take a name: it now fits {listed}",
                hint="give the node's number or NodeID, or pass its operator's --wallet",
            )
        if not is_start:
            raise _not_a_node(self.home, text)
        return None

    async def label(self, node: Node) -> str:
        """The node as it is shown to people."""
        from dds.ledger_client.names import read_names

        return node_label(node.node_id, (await read_names(self.client, [node.node_id])).get(node.node_id, ""), node.number)

    async def operator(self, text: str) -> bytes | None:
        """The one operator whose account begins with `text`. Only for looking: a short name can be imitated."""
        if not _SHORT_ID.fullmatch(start := text.lower()) or has_wallet(self.home, text):
            return None
        named = {each.operator for each in await self._nodes() if id_text(each.operator).startswith(start)}
        return named.pop() if len(named) == 1 else None

    async def _nodes(self) -> list[Node]:
        from dds.ledger.records import NODES, number_key

        return list(filter(None, await self.find_many(NODES, [number_key(each) for each in range((await self.chain()).nodes)])))

    async def contract(self, text: str) -> tuple[bytes, Contract]:
        """Resolve a contract by its id, or one of the wallet's by its class. A name such as "custom" works if it is
        unambiguous.

        Raises:
            InputError: the text is neither, or is ambiguous.
            NotFoundError: there is no such contract.
        """
        from dds.client.payment.contracts import find_contracts
        from dds.erasure.geometry import CUSTOM_CLASS, SIZED_CLASSES, default_contracts
        from dds.ledger.records import contract_id

        identifier = parse_id(text, "contract") if len(text) == ID_TEXT_CHARS else contract_id(self.key.public, text)
        found = (await find_contracts(self.client, [identifier]))[identifier]
        if found is None and text in (CUSTOM_CLASS, *SIZED_CLASSES) and (only := await self._only_contract(text)) is not None:
            return only
        if found is None and text in (defaults := default_contracts()):  # one contract renews all default geometries
            shared = [each for each in await self.contracts(self.key.public) if each[1].class_name in defaults]
            if len(shared) == 1:
                return shared[0]
        if found is None:
            raise NotFoundError(
                f"there is no contract {text}",
                hint=f"list contracts with: {command_hint('contract list', self.session)}; open one with: dds "
                "contract open CLASS",
            )
        return identifier, found

    async def _only_contract(self, class_name: str) -> tuple[bytes, Contract] | None:
        found = [each for each in await self.contracts(self.key.public) if each[1].class_name.startswith(f"{class_name}-")]
        if len(found) > 1:
            names = ", ".join(sorted(record.class_name for _, record in found))
            raise InputError(f"you have {len(found)} contracts of class {class_name}", hint=f"choose one: {names}")
        return found[0] if found else None

    async def contracts(self, publisher: bytes) -> list[tuple[bytes, Contract]]:
        """List the publisher's contracts, one per class."""
        from dds.client.payment.contracts import find_contracts

        found = (await find_contracts(self.client, await self.contract_ids(publisher))).items()
        return [(identifier, record) for identifier, record in found if record is not None and record.publisher == publisher]

    async def contract_ids(self, publisher: bytes) -> list[bytes]:
        """List the contracts that this account may have: one per class and per geometry that this home has used, those that it
        has opened, and those that the ledger's remaining events show it paid into.
        """
        from dds.client.payment.contracts import contracts_on_ledger
        from dds.erasure.geometry import CUSTOM_CLASS, contract_class
        from dds.ledger.records import contract_id
        from dds.storage.client_state.catalog import Catalog
        from dds.storage.client_state.standing_terms import StandingTerms

        names = []
        if self.home.catalog_file.exists():
            with Catalog(self.home.catalog_file) as catalog:
                names += [contract_class(CUSTOM_CLASS, k, m) for k, m in sorted(catalog.geometries())]
        own = [contract_id(publisher, name) for name in names]
        known = await contracts_on_ledger(self.client, publisher)
        return list(dict.fromkeys([*known, *own, *StandingTerms(self.home.terms_dir).contracts()]))

    async def own_contract(self, text: str) -> tuple[bytes, Contract]:
        """As `contract`, for a change. Raises ConfigError if the wallet has an heir, which has all its contracts."""
        await self.require_current()
        return await self.contract(text)

    async def require_current(self) -> None:
        from dds.client.revoked import require_current

        await require_current(self.client, self.key.public)

    async def warn_of_draining(self, amount: int) -> None:
        """Call before asking to pay `amount` base units from the account."""
        from dds.ledger.records import RENEWAL_BUDGETS

        if await self.client.find(RENEWAL_BUDGETS, self.key.public):  # most accounts need not load the client
            from dds.client.payment.renewal_budget import warn_of_draining

            await warn_of_draining(self.client, self.key, self.home.catalog_file, amount)

    async def send(self, body: AnyBody, key: SigningKey | None = None) -> TxDone:
        """Sign and send a transaction, and wait until it is final. One that an identical, interrupted command sent is not sent
        again. `key` replaces the wallet's key, for example with the node's.

        Raises:
            LedgerRefused: the rules refuse it; the hint gives the remedy, if there is one.
            RemoteError: the ledger host is unavailable.
        """
        with self._hinting():
            done = await self.left(lambda left: left == body, key)
            return done or await self.client.submit(key or self.key, body)

    async def left(self, is_same: Callable[[AnyBody], bool], key: SigningKey | None = None) -> TxDone | None:
        """Return, and tell the user, the result of a matching transaction that an interrupted command sent."""
        with self._hinting():
            done = await self.client.repeat(key or self.key, is_same)
        if done is not None:
            self.session.say(REPEATED)
        return done

    @contextmanager
    def _hinting(self) -> Iterator[None]:
        """Add a hint to errors raised inside the block."""
        try:
            yield
        except LedgerRefused as error:
            raise LedgerRefused(error.refusal, error.message, hint=error.hint or HINTS.get(error.refusal)) from None
        except DDSError as error:
            if self.client.is_unsettled:
                error.hint = UNSETTLED_HINT
            raise


def account_named(home: Home, text: str) -> bytes:
    """Resolve an account by its id, the name of a wallet of this home, or `identity` for the home's own.

    Raises:
        InputError: none of these.
    """
    if len(text) == ID_TEXT_CHARS or (len(text) > ID_TEXT_CHARS and not has_wallet(home, text)):
        return parse_account(text)
    if text == IDENTITY or has_wallet(home, text):
        return wallet_key(home, None if text == IDENTITY else text).public
    raise InputError(
        f"not an account or a wallet of this home: {text[:64]!r}",
        hint="an account has 60 characters, or 52 without check digits; see: dds wallet list",
    )


def has_wallet(home: Home, name: str) -> bool:
    return WALLET_NAME.fullmatch(name) is not None and name != IDENTITY and wallet_file(home, name).exists()


def node_id_of(home: Home, text: str) -> bytes:
    """Resolve a NodeID from its text, or from the name of a node in the home's devnet.

    Raises:
        InputError: neither.
    """
    if len(text) == ID_TEXT_CHARS:
        return parse_id(text, "NodeID")
    if text not in (members := _devnet_nodes(home)):
        raise _not_a_node(home, text)
    return parse_id(members[text], "NodeID")


def _devnet_nodes(home: Home) -> dict[str, str]:
    """NodeIDs by name."""
    from dds.devnet.devnet import Devnet

    devnet = Devnet(home)
    return {member.name: member.id for member in devnet.members()} if devnet.exists else {}


def _not_a_node(home: Home, text: str) -> InputError:
    members = _devnet_nodes(home)
    known = f"this home's devnet has {min(members)} to {max(members)}" if members else "for numbers and names: dds market asks"
    return InputError(f"not a node: {text[:64]!r}", hint=f"a NodeID has 52 characters; {known}")


def with_ledger(
    session: Session,
    use: Callable[[LedgerSession], Coroutine[Any, Any, T]],
    *,
    wallet: str | None = None,
    node: NodeConfig | None = None,
) -> T:
    """Open the home's ledger for one command, or with `node`, the ledger that pays that node."""
    home = ledger_home(session) if node is None else session.open_home()
    if wallet is not None:
        wallet_key(home, wallet)  # fails with its hint before anything heavy is imported
    from dds.ledger_client.client import open_ledger

    config = home.client_config() if node is None else node

    async def work() -> T:
        async with open_ledger(config.ledger_access, network=config.network, journal=home.root / JOURNAL_DIR) as client:
            client.fees.catalog_file = home.catalog_file if node is None else None
            return await use(LedgerSession(session, home, client, wallet))

    result = run_async(work(), verbose=session.verbose)
    sync_further_keys(session)  # afterwards, so that it takes no nonce from an interrupted transaction
    return result


def confirm(session: Session, question: str, *, yes: bool, default: bool = False) -> None:
    """Ask before money moves. With --json or without a terminal, --yes is required. `default`: what Enter means.

    Raises:
        InputError: there is no terminal to ask.
        typer.Abort: the answer was no.
    """
    import sys

    if yes:
        return
    if session.json or not sys.stdin.isatty():
        raise InputError("this command moves tokens and needs confirmation", hint="pass --yes to confirm")
    ask_yes(question, abort=True, default=default)


def told(session: Session, done: TxDone, text: str, **data: object) -> None:
    """Print a transaction's result: `text` for people, or its id, height, events and `data` as JSON."""
    session.result(
        {
            **data,
            "tx": plain(done.tx_id),
            "height": done.height,
            "events": [event_data(event) for event in done.events],
            "repeated": done.is_repeated,
        },
        text,
    )
    session.detail(f"transaction {id_text(done.tx_id)} in block {done.height}")


def refunded(done: TxDone, account: bytes) -> tuple[int, str]:
    """Return what a transaction paid out, and words to append if a working key did not get it."""
    if held := sum(event.amount for event in done.events if event.name == "refund-held"):
        return held, "; it reaches this working key after its notice period"
    credits = [event for event in done.events if event.delta > 0]
    is_roots = any(event.account != account for event in credits)
    return sum(event.delta for event in credits), " to the root; to use it here, run: dds key fund" * is_roots


def credited(done: TxDone, account: bytes) -> int:
    """Return the amount that a transaction credited to an account."""
    return sum(event.delta for event in done.events if event.account == account)


def event_data(event: Event) -> dict[str, object]:
    """Convert an event to JSON, omitting fields that do not apply."""
    empty = {"account": "", "contract": "", "segment": "", "evidence": "", "detail": "", "node": -1, "index": -1}
    return {name: value for name, value in fields(event).items() if name not in empty or value != empty[name]}
