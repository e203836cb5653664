"""TLS 1.3 contexts in which both ends are known by their Ed25519 key.

Decides: protocol version, what a server asks of a client, what either side accepts of the other. Does not decide what the
certificate looks like (certificate.py) nor what an authenticated or anonymous peer may do (the handlers).

The check hangs on `SSLContext.sslsocket_class` and `sslobject_class`, the documented way to have a subclass used for
every connection: the handshake isn't over until the peer's certificate has been compared. There is no moment at which an
application sees a connection whose peer was not checked.

- A client dials a NodeID: the server's certificate must be that NodeID's one certificate.
- A server asks for a certificate (CERT_OPTIONAL). None: an anonymous reader. Otherwise it must be the one certificate of some
  NodeID, which is then the connection's peer.

Neither side resumes sessions: no tickets are issued, so there is nothing to replay.

Source: docs/spec/identity.md; RFC 8446; Python's ssl module documentation.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from dds.primitives.errors import InputError
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.transport.certificate import (
    certified_node,
    issuer_certificate,
    leaf_certificate,
    parse_host_name,
    pem,
    private_key_der,
)
from dds.transport.tls_groups import choose_group


class _PinnedServer(ssl.SSLSocket):
    """The client's end: completes a handshake only with the NodeID that was dialled."""

    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _check_server(self)


class _PinnedServerInMemory(ssl.SSLObject):
    """The same for programs that give the context to asyncio or aiohttp."""

    def do_handshake(self) -> None:
        super().do_handshake()
        _check_server(self)


class _KnownClient(ssl.SSLSocket):
    """The server's end: `node_id` is the client's proven identity once the handshake is over, or None."""

    node_id: NodeID | None = None

    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        self.node_id = _check_client(self)


class _KnownClientInMemory(ssl.SSLObject):
    node_id: NodeID | None = None

    def do_handshake(self) -> None:
        super().do_handshake()
        self.node_id = _check_client(self)


def _check_server(connection: ssl.SSLSocket | ssl.SSLObject) -> None:
    try:
        expected = leaf_certificate(parse_host_name(connection.server_hostname or ""))
    except InputError as error:
        raise ssl.SSLCertVerificationError(1, error.message) from None
    if connection.getpeercert(binary_form=True) != expected:
        raise ssl.SSLCertVerificationError(1, "the server's certificate does not belong to the expected node")


def _check_client(connection: ssl.SSLSocket | ssl.SSLObject) -> NodeID | None:
    if (presented := connection.getpeercert(binary_form=True)) is None:
        return None
    if (node_id := certified_node(presented)) is None:
        raise ssl.SSLCertVerificationError(1, "the client's certificate is not a valid node certificate")
    return node_id


def client_context(key: SigningKey | None) -> ssl.SSLContext:
    """A context for dialling nodes by `host_name(node_id)`; without a key the client is anonymous."""
    context = _context(ssl.PROTOCOL_TLS_CLIENT, key)
    context.check_hostname = True
    context.verify_mode = ssl.CERT_REQUIRED
    context.sslsocket_class, context.sslobject_class = _PinnedServer, _PinnedServerInMemory
    choose_group(context)
    return context


def server_context(key: SigningKey) -> ssl.SSLContext:
    """A context for serving as the node `key.public`."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, key)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.sslsocket_class, context.sslobject_class = _KnownClient, _KnownClientInMemory
    context.num_tickets = 0
    return context


def peer_of(connection: ssl.SSLSocket | ssl.SSLObject | None) -> NodeID | None:
    """The authenticated client of a server's connection; None for an anonymous one."""
    return connection.node_id if isinstance(connection, _KnownClient | _KnownClientInMemory) else None


def _context(protocol: int, key: SigningKey | None) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=issuer_certificate())
    context.set_alpn_protocols(["http/1.1"])
    if key is not None:
        with _key_file(key) as path:
            context.load_cert_chain(path)
    return context


@contextmanager
def _key_file(key: SigningKey) -> Iterator[str]:
    """A path from which certificate and private key can be read once; OpenSSL takes no key from memory through Python.

    On Linux the file exists in memory only and has no name. Elsewhere it lies in a directory of mode 0700 for the call.
    """
    text = pem("PRIVATE KEY", private_key_der(key.seed)) + pem("CERTIFICATE", leaf_certificate(NodeID(key.public)))
    if hasattr(os, "memfd_create"):
        with open(os.memfd_create("dds-tls", os.MFD_CLOEXEC), "wb") as memory:
            memory.write(text.encode())
            memory.flush()
            yield f"/proc/self/fd/{memory.fileno()}"
        return
    import tempfile

    with tempfile.TemporaryDirectory(prefix="dds-") as directory:
        path = os.path.join(directory, "key.pem")
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(text.encode())
        yield path
