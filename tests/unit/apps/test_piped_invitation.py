"""`dds network join -` reads an invitation however a shell or an editor saved it."""

from __future__ import annotations

import io

import pytest

from dds.apps.cli.admin.network import _read
from dds.primitives.errors import InputError
from dds.wire.invitation import VERSION, Contact, Invitation, invitation_text

INVITATION = Invitation(VERSION, "village", None, (), (Contact(b"n" * 32, "node.test:4001"),))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_piped_invitation_is_read_in_utf_8_or_by_its_mark(encoding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    raw = f"\u200e{invitation_text(INVITATION)}\r\n".encode(encoding)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(raw)))
    assert _read(["-"]) == INVITATION


def test_utf_16_without_a_mark_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(invitation_text(INVITATION).encode("utf-16-le"))))
    with pytest.raises(InputError, match="UTF-16 without a byte-order mark"):
        _read(["-"])
