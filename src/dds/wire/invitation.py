"""An invitation: everything needed to join a network, as one word of letters and digits.

    "dds1" + base32(msgpack(Invitation) + checksum)

Chat programs find no markup in it, and parsing ignores what mail adds: line breaks, quoting marks and changes of case. The
checksum detects damage, not forgery: an invitation is as trustworthy as its sender. Source: docs/manual/network.md.
"""

from __future__ import annotations

import base64
import re
from typing import Annotated, Final

from msgspec import Meta, msgpack
from msgspec.structs import astuple

from dds.primitives.errors import FormatError, InputError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import ID_BYTES, id_text
from dds.wire.codec import Message, decode_versioned
from dds.wire.discovery import parse_address

PREFIX: Final = "dds1"
VERSION: Final = 1
GATEWAYS_VERSION: Final = 2  # only for an invitation that names gateways
GATEWAYS_MAX: Final = 8
CHECKSUM_BYTES: Final = 5
CONTACTS_MAX: Final = 32
TEXT_CHARS_MAX: Final = 32_768
_DECORATION: Final = re.compile(r"[\s<>\"'`.,()=\-\x1a\u00ad\u200b\u200e\u200f\u2060\ufeff\u2018\u2019\u201c\u201d]")

Bytes32 = Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
Gateway = Annotated[
    str,
    Meta(
        pattern=r"^https://[a-z0-9.-]{1,253}(:[1-9][0-9]{0,4})?\Z",
        description="the URL of a gateway: https://host, in lower case and without a slash at the end",
    ),
]
Gateways = Annotated[tuple[Gateway, ...], Meta(max_length=GATEWAYS_MAX)]


class Contact(Message, frozen=True):
    node_id: Bytes32
    address: str  # host:port

    def __str__(self) -> str:
        return f"{id_text(self.node_id)}@{self.address}"


class Invitation(Message, frozen=True):
    version: int
    network: Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z")]
    genesis: Bytes32 | None  # its hash; None on a network without a ledger
    ledger_hosts: Annotated[tuple[Contact, ...], Meta(max_length=CONTACTS_MAX)]
    nodes: Annotated[tuple[Contact, ...], Meta(min_length=1, max_length=CONTACTS_MAX)]
    gift: Bytes32 | None = None  # the secret seed of an account that the newcomer empties
    gateways: Gateways = ()  # public ones, for readers' links

    def __repr__(self) -> str:
        return f"<invitation to {self.network}>"


def invitation_text(invitation: Invitation) -> str:
    *fields, gateways = astuple(invitation)
    body = msgpack.encode([GATEWAYS_VERSION, *fields[1:], gateways] if gateways else fields)
    return PREFIX + _base32(body + _checksum(body))


def parse_invitation(text: str) -> Invitation:
    """Parse an invitation. Errors never quote the text, which may contain a gift's secret.

    Raises:
        InputError: it is not an invitation, is damaged, or comes from a newer release.
    """
    word = _DECORATION.sub("", text[:TEXT_CHARS_MAX]).lower()
    if not word.startswith(PREFIX):
        raise InputError(
            f"not an invitation: invitations begin with {PREFIX}", hint="ask any member to run: dds network invite"
        )
    word = word.removeprefix(PREFIX)
    try:
        raw = base64.b32decode(word + "=" * (-len(word) % 8), casefold=True)
    except ValueError:
        raw = b""
    body = raw[:-CHECKSUM_BYTES]
    if _base32(body + _checksum(body)) != word:
        raise InputError(
            "the invitation is damaged or incomplete", hint="copy the whole invitation again; quote it if it has line breaks"
        )
    try:
        invitation = decode_versioned(body, Invitation, VERSION if body[1:2] <= bytes([VERSION]) else GATEWAYS_VERSION, "it")
        for contact in (*invitation.ledger_hosts, *invitation.nodes):
            parse_address(contact.address)
        if bool(invitation.genesis) != bool(invitation.ledger_hosts) or (invitation.gift and not invitation.genesis):
            raise FormatError("its description of the ledger is incomplete")
        if bool(invitation.gateways) != (invitation.version == GATEWAYS_VERSION):
            raise FormatError("its fields are not those of its version")
    except FormatError as error:
        raise InputError(f"the invitation cannot be used: {error.message}", hint=error.hint or "ask for a new one") from None
    return invitation


def _checksum(body: bytes) -> bytes:
    return tagged_hash(b"dds/invitation/v1", body)[:CHECKSUM_BYTES]


def _base32(raw: bytes) -> str:
    return base64.b32encode(raw).decode().rstrip("=").lower()
