"""Blossom's tokens, the spellings of keys, and the rates of uploads."""

import base64
import json
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.client.uploads.access import parse_key
from dds.primitives.errors import FormatError, InputError
from dds.primitives.units import MIB
from dds.protocol.uploads import Policy, Rates, TooFast
from dds.wire.nostr import Token, open_token
from tests.support.network.blossom_kit import Person, header_of

USER, BLOB = Person("user"), "ab" * 32
NPUB = "npub180cvv07tjdrrgpa0j7j7tmnyl2yr6yr7l8j4s3evf6u64th6gkwsyjh6w6"  # the example of NIP-19


def opened(header: str) -> Token:
    return open_token(header, "upload", "example.net", int(time.time() * 1000))


@pytest.mark.parametrize("server", ["example.net", "https://Example.net:8443/"])
def test_a_token_opens_in_either_base64(server: str) -> None:
    event = USER.event("upload", BLOB, more=(["server", "other.test"], ["server", server], []))
    standard = "nostr " + base64.b64encode(json.dumps(event).encode()).decode()
    assert {"+", "/"} & set(standard)
    assert opened(header_of(event)) == opened(standard) == Token(USER.key, frozenset([BLOB]))


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (USER.event("upload", kind=1), "kind"),
        (USER.event("upload", created_at=1 << 40), "future"),
        (USER.event("upload", more=(["expiration", "5"],)), "expired"),
        (USER.event("upload", tags=[["t", "upload"], ["expiration", "soon"]]), "no expiration"),
        (USER.event("delete"), "t=upload"),
        (USER.event("upload", more=(["server", "example.net.test"],)), "another server"),
        (USER.event("upload") | {"content": "altered"}, "signature"),
        (USER.event("upload") | {"pubkey": Person("other").key}, "signature"),
        (USER.event("upload") | {"pubkey": "f" * 64}, "signature"),
        (USER.event("upload", more=(Person("other").name_tag(),)), "that name's signature"),
        (USER.event("upload", more=(["ipns", USER.name, "zz"],)), "that name's signature"),
        (USER.event("upload", more=(["ipns"],)), "that name's signature"),
        (USER.event("upload") | {"tags": [[1]]}, "not a Nostr event"),
    ],
)
def test_a_wrong_token_is_refused_with_its_reason(event: dict[str, object], reason: str) -> None:
    with pytest.raises(FormatError, match=reason):
        opened(header_of(event))


@given(st.text() | st.binary().map(lambda raw: base64.b64encode(raw).decode()))
def test_foreign_text_is_no_token(text: str) -> None:
    with pytest.raises(FormatError):
        opened(f"Nostr {text}")


def test_a_key_has_one_spelling_and_a_secret_is_never_shown() -> None:
    assert parse_key(NPUB) == "3bf0c63fcb93463407af97a5e5ee64fa883d107ef9e558472c4eb9aaaefa459d"
    assert (parse_key(USER.key.upper()), parse_key(f"/ipns/{USER.name}")) == (USER.key, USER.name)
    for wrong in NPUB.replace("80cv", "80cw"), USER.key[1:], "nsec1hidden":
        with pytest.raises(InputError) as refusal:
            parse_key(wrong)
        assert "hidden" not in refusal.value.message


def test_a_key_and_all_keys_have_a_rate_and_a_large_upload_borrows() -> None:
    rates = Rates(Policy(key_writes_per_minute=2, total_writes_per_minute=3))
    for key in "aab":
        rates.take(key, 0, 0)
    for key, who, wait_s in ("a", "this key", 30), ("c", "this gateway", 20):
        with pytest.raises(TooFast, match=who) as refusal:
            rates.take(key, 0, 0)
        assert refusal.value.fields["wait_s"] == wait_s
    rates.take("a", 9 * MIB, 30_000)
    with pytest.raises(TooFast):
        rates.take("a", 0, 329_000)
    rates.take("a", 0, 330_000)
