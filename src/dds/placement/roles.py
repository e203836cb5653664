"""The node role for each class: archive nodes store the archive class, and storage nodes all others.

Also words the errors for a network that is too small for a class. erasure/geometry.py defines how many nodes a class needs.
Source: docs/spec/placement.md, "Candidates".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dds.erasure.geometry import ARCHIVE_CLASS
from dds.primitives.errors import NotEnoughNodes

SSN: Final = "ssn"  # storage nodes
ASN: Final = "asn"  # archive nodes: slower reads, longer terms and their own price
STORAGE_ROLES: Final = frozenset({SSN, ASN})
TERM_OFFERED: Final = "365d"  # the longest term of a node whose operator names none
# By default a node that only archives asks half as much as a storage node, and serves a quarter as much for free.
ARCHIVE_ASK_DIVISOR: Final = 2
ARCHIVE_READS_DIVISOR: Final = 4


def only_archives(roles: Iterable[str]) -> bool:
    return STORAGE_ROLES.intersection(roles) == {ASN}


def usual_ask(storage_ask: int, roles: Iterable[str]) -> int:
    """The default ask of a node with these roles, where a storage node asks `storage_ask`."""
    return -(-storage_ask // ARCHIVE_ASK_DIVISOR) if only_archives(roles) else storage_ask


def storage_role(class_name: str) -> str:
    """The role that keeps content of this class."""
    return ASN if class_name == ARCHIVE_CLASS else SSN


def too_few(class_name: str, needed: int, known: int) -> NotEnoughNodes:
    """The error for a network with fewer than `needed` nodes of the class's role."""
    role = storage_role(class_name)
    return NotEnoughNodes(
        f"class {class_name} needs {needed} {role_word(role)} nodes, but only {known} are known",
        hint="; or ".join(filter(None, (more_nodes(role, needed), fitting_class(known) if role == SSN else ""))),
        needed=needed,
        known=known,
        role=role,
    )


def role_word(role: str) -> str:
    """A storing role, as the manual calls it."""
    return "archive" if role == ASN else "storage"


def more_nodes(role: str, needed: int) -> str:
    """Advice for a role that has too few nodes."""
    devnet = f"dds devnet up --asn {needed}" if role == ASN else f"dds devnet up --nodes {needed}"
    command = "dds network join INVITATION --node" + " --archive" * (role == ASN)
    return f"add nodes: invite each with 'dds network invite --gift 200', and have it run '{command}' (on a devnet: {devnet})"


def fitting_class(nodes: int) -> str:
    """Advice on an explicit geometry for this many nodes; empty if none has any redundancy."""
    from dds.placement.sizing import default_geometry  # imported late: it loads node selection, which readers do not need

    k, m = default_geometry(nodes) or (1, nodes - 1)
    return f"store with --class custom -k {k} -m {m}, which survives the loss of {m} node{'s' * (m != 1)}" if m > 0 else ""
