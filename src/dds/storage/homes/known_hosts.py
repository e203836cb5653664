"""`ledger-hosts`: the changes of its ledger's hosts that a home, node or host has verified. It overrides the configuration.

Without the file they are verified again from the configured hosts. Source: docs/spec/hosts.md, "Following".
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dds.primitives.errors import FormatError
from dds.primitives.ids import id_text
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.addresses import LedgerAccess
from dds.wire.bodies.hosts import HostChange, HostSet
from dds.wire.codec import Message, decode, encode

FILE_NAME: Final = "ledger-hosts"
FILE_VERSION: Final = 1
FILE_BYTES_MAX: Final = 8 << 20


class KnownHosts(Message, frozen=True):
    version: int = FILE_VERSION
    configured: tuple[bytes, ...] = ()  # the hosts of the configuration that it was verified from
    changes: tuple[HostChange, ...] = ()
    voters: bytes = b""  # the newest proof of them
    needs_quorum: bool = False  # the configured hosts were seen to sign heads together


def save_known_hosts(directory: Path, known: KnownHosts) -> None:
    write_atomic(directory / FILE_NAME, encode(known))


def load_known_hosts(access: LedgerAccess) -> KnownHosts:
    """Return nothing if the file is missing or damaged, or the configuration now names another ledger or only other hosts."""
    if access.directory is None:
        return KnownHosts()
    try:
        found = decode((access.directory / FILE_NAME).read_bytes(), KnownHosts, max_bytes=FILE_BYTES_MAX)
    except OSError, FormatError:
        return KnownHosts()
    keys = set(found.configured).union(*(each.hosts.keys for each in found.changes))
    is_other = any(access.genesis not in (None, each.hosts.genesis) for each in found.changes[:1])
    return KnownHosts() if found.version != FILE_VERSION or is_other or keys.isdisjoint(access.signers) else found


def addresses_of(hosts: HostSet) -> tuple[str, ...]:
    """NODEID@host:port of each."""
    return tuple(f"{id_text(each.key)}@{each.address}" for each in hosts.hosts)


def present_hosts(access: LedgerAccess, changes: tuple[HostChange, ...] | None = None) -> tuple[str, ...]:
    """The addresses of the present hosts, by `changes` or the file. A configured address of one of them comes first."""
    changes = load_known_hosts(access).changes if changes is None else changes
    if not changes:
        return access.hosts
    listed = addresses_of(changes[-1].hosts)
    names = {address.partition("@")[0] for address in listed}
    return tuple(dict.fromkeys([*(each for each in access.hosts if each.partition("@")[0] in names), *listed]))


def all_signers(access: LedgerAccess) -> frozenset[bytes]:
    """The present and former hosts, for files that were signed in the past."""
    return access.signers.union(*(each.hosts.keys for each in load_known_hosts(access).changes))
