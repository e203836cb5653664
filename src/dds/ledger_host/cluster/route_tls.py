"""Certificates for mutual TLS between NATS servers. The cluster key is the authority, so each member issues its own."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

AUTHORITY: Final = x509.Name.from_rfc4514_string("CN=dds ledger cluster")
MEMBER: Final = x509.Name.from_rfc4514_string("CN=dds ledger member")
VALID_FROM: Final = datetime(2000, 1, 1, tzinfo=UTC)
NO_EXPIRY: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # RFC 5280, 4.1.2.5


class RoutePems(NamedTuple):
    ca: bytes
    cert: bytes
    key: bytes


def route_pems(cluster_seed: bytes, hosts: Iterable[str]) -> RoutePems:
    """Valid for the addresses and names of all members: NATS may expect one route's DNS name of another's certificate."""
    authority, key = Ed25519PrivateKey.from_private_bytes(cluster_seed), Ed25519PrivateKey.generate()

    def issue(subject: x509.Name, owner: Ed25519PrivateKey, extension: x509.ExtensionType) -> bytes:
        builder = x509.CertificateBuilder().issuer_name(AUTHORITY).subject_name(subject).public_key(owner.public_key())
        builder = builder.serial_number(x509.random_serial_number()).not_valid_before(VALID_FROM).not_valid_after(NO_EXPIRY)
        return builder.add_extension(extension, critical=True).sign(authority, None).public_bytes(Encoding.PEM)

    return RoutePems(
        issue(AUTHORITY, authority, x509.BasicConstraints(ca=True, path_length=0)),
        issue(MEMBER, key, x509.SubjectAlternativeName(map(_name, hosts))),
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    )


def _name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
