"""Error responses: a status, a message and a hint."""

from __future__ import annotations

import logging
from http import HTTPStatus
from typing import Final

from dds.primitives.errors import (
    BadBytesError,
    ContentRefused,
    DDSError,
    FormatError,
    IntegrityError,
    NoEntryError,
    NotFoundError,
    PaymentRequired,
    PeerTimeout,
    RemoteError,
    StorageError,
    UnavailableError,
)
from dds.protocol.file_responses import RangeOutside

RETRY_AFTER_S: Final = 10

_BY_KIND: Final = (  # the first match wins
    (ContentRefused, HTTPStatus.GONE),
    (NoEntryError | NotFoundError, HTTPStatus.NOT_FOUND),
    (IntegrityError | BadBytesError, HTTPStatus.BAD_GATEWAY),
    (FormatError, HTTPStatus.NOT_FOUND),  # a DAG that leads nowhere
    (StorageError, HTTPStatus.SERVICE_UNAVAILABLE),
    (PeerTimeout, HTTPStatus.GATEWAY_TIMEOUT),
    (UnavailableError | RemoteError, HTTPStatus.BAD_GATEWAY),
)


class NotServed(NotFoundError):
    """This gateway will not serve the content, which the network may well have."""


class Deleted(NotFoundError):
    """Its owner deleted it here. Nodes may still have it."""


class Refusal(Exception):
    """An error response that ends a request. `wait_s`: when to try again, if that is known."""

    def __init__(self, status: int, message: str, hint: str = "", wait_s: int = 0) -> None:
        super().__init__(message)
        self.status, self.message, self.hint, self.wait_s = status, message, hint, wait_s

    @property
    def is_passing(self) -> bool:
        """Whether the same request may soon succeed."""
        return self.status in (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)


class RangeNotSatisfiable(Refusal):
    def __init__(self, outside: RangeOutside) -> None:
        super().__init__(416, str(outside))
        self.size = outside.size


def is_unservable(error: Exception) -> bool:
    """Whether content is unavailable, erased or refused, as opposed to a wrong path or request."""
    if isinstance(error, Refusal):
        return error.status == HTTPStatus.GONE
    return isinstance(error, UnavailableError | RemoteError)


def refusal_of(error: DDSError, *, is_operator: bool = False) -> Refusal:
    """The response for a failed read. Errors of other kinds are invalid input: 400. Those of the network and the disk may name
    addresses, debts and files, so only the operator sees them.
    """
    status = next((status for kind, status in _BY_KIND if isinstance(error, kind)), HTTPStatus.BAD_REQUEST)
    if not is_operator and (status >= HTTPStatus.INTERNAL_SERVER_ERROR or isinstance(error, PaymentRequired)):
        logging.getLogger(__name__).info("a read failed: %s; %s", error.message, error.hint)
        return Refusal(max(status, HTTPStatus.BAD_GATEWAY), "this gateway cannot fetch this content now", "try again later")
    if isinstance(error, NotServed):  # its hint may have been replaced with one about the home
        return Refusal(status, error.message, "another gateway of this network may serve it")
    if not is_operator and isinstance(error, NotFoundError):
        return Refusal(status, error.message, "check the link; its publisher may have removed it")
    hint = "" if isinstance(error, NoEntryError) else error.hint or ""  # that hint is for the command line
    return Refusal(status, error.message, hint)
