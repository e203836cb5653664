"""A root's working keys, as the ledger lists them. Source: docs/spec/keys.md."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Final

from dds.client.discovery.network import Network, open_network
from dds.client.payment.books import find_all
from dds.ledger.key_records import WorkingKey
from dds.ledger.records import ACCOUNTS, KEY_RINGS, WORKING_KEYS
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import InputError, NotFoundError, UnavailableError
from dds.primitives.keys import SigningKey
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.home import ClientConfig, Home
from dds.storage.homes.known_nodes import load_known_nodes
from dds.storage.homes.working_key import KeyInfo, derive_working_key
from dds.wire.site_history import SALT_BYTES

_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}")
CUT_OFF_HINT: Final = (
    "the nodes that the backup names may be gone: get an invitation from any member, run 'dds network join INVITATION', and "
    "repeat this command"
)


@dataclass(frozen=True, slots=True)
class Ring:
    keys: dict[bytes, WorkingKey]  # by account, oldest first
    heir: bytes  # the key to which the root itself has moved, if any
    build_keys: dict[bytes, WorkingKey]  # not among `keys`: they have their sites' names, and no generations

    @property
    def heir_name(self) -> str:
        return self.keys[self.heir].name if self.heir in self.keys else ""

    def named(self, name: str) -> list[bytes]:
        """All generations. Raises NotFoundError."""
        if found := [account for account, key in self.keys.items() if key.name == name]:
            return found
        names = ", ".join(dict.fromkeys(key.name for key in self.keys.values()))
        hint = f"this identity has: {names}" if names else "this identity has none; see: dds key protect --help"
        raise NotFoundError(f"there is no working key called {name}", hint=hint)

    def live(self, name: str) -> bytes | None:
        return next((account for account, key in self.keys.items() if key.name == name and key.revoked_epoch < 0), None)

    def require_live(self, name: str) -> bytes:
        self.named(name)
        if (account := self.live(name)) is None:
            raise InputError(f"the key {name} is revoked", hint=f"for a new one, run: dds key add {name}")
        return account

    def next_salt(self, name: str, *, is_heir: bool = False) -> bytes:
        """The generation's number, so that a repeated command derives the same key."""
        following = [
            generation_of(key.salt) + (is_heir or key.revoked_epoch >= 0) for key in self.keys.values() if key.name == name
        ]
        return salt_of(max(following, default=int(is_heir)))

    def line_of(self, root: bytes, account: bytes) -> list[bytes]:
        """An account and all that it has succeeded, oldest first."""
        formers = {key.heir: each for each, key in self.keys.items()} | {self.heir: root}
        line = [account]
        while line[0] != root and line[0] in formers:
            line.insert(0, formers[line[0]])
        return line


def salt_of(generation: int) -> bytes:
    return generation.to_bytes(SALT_BYTES, "big")


def generation_of(salt: bytes) -> int:
    return int.from_bytes(salt, "big")


def key_name(text: str) -> str:
    if not _NAME.fullmatch(name := text.strip().lower()):
        raise InputError(
            f"not a name for a key: {text[:80]!r}", hint="use up to 63 of a-z, 0-9, '.', '_' and '-', as in laptop"
        )
    return name


async def read_ring(ledger: LedgerClient, root: bytes) -> Ring:
    if (ring := await ledger.find(KEY_RINGS, root)) is None:
        return Ring({}, b"", {})
    keys = dict(zip(ring.keys, await find_all(ledger, WORKING_KEYS, ring.keys), strict=True))
    build_keys = {account: key for account, key in keys.items() if any(key.salt[: SALT_BYTES // 2])}  # random, not a number
    return Ring({account: key for account, key in keys.items() if account not in build_keys}, ring.heir, build_keys)


async def balance_of(ledger: LedgerClient, account: bytes) -> int:
    found = await ledger.find(ACCOUNTS, account)
    return 0 if found is None else found.balance


async def paid_by(ledger: LedgerClient, account: bytes) -> int:
    """All that an account has paid for storage. A difference of balances would subtract unrelated refunds."""
    return -sum([row.event.delta async for row in ledger.all_events(account=account) if row.event.name == "paid"])


def secret_of(root: SigningKey, name: str, salt: bytes, config: ClientConfig) -> BuildSecret:
    """All that a home needs to work with a key, without this machine's addresses."""
    key = derive_working_key(root, name, salt)
    default = ClientConfig(config.network)
    config = replace(config, host=default.host, lan_host=default.lan_host)
    return BuildSecret("", key.seed, config, KeyInfo(root.public, name, salt, key.public))


@asynccontextmanager
async def open_as_root(home: Home, root: SigningKey) -> AsyncIterator[Network]:
    """Connect to the home's network with a key that is in no file."""
    known = await asyncio.to_thread(load_known_nodes, home.known_nodes_file)
    network = None
    try:
        async with open_network(root, home.client_config(), remembered=known) as network:
            yield network
    except UnavailableError as error:
        is_from_backup = not home.identity_file.exists()  # and so are its addresses
        if is_from_backup and (network is None or not network.answered):
            error.hint = CUT_OFF_HINT
        raise


@asynccontextmanager
async def as_root(home: Home, root: SigningKey) -> AsyncIterator[tuple[Network, LedgerClient]]:
    """As `open_as_root`. Raises InputError if the network has no working keys."""
    async with open_as_root(home, root) as network:
        if (ledger := network.configured_ledger()) is None:
            raise InputError("working keys need a network with a ledger")
        yield network, ledger
