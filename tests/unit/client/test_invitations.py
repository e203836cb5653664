"""Invitations as text, and how they merge into a home."""

from __future__ import annotations

import textwrap

import pytest
from msgspec.structs import replace

from dds.client.discovery.invitations import Survey, _in_other_family, merged, require_same_network
from dds.primitives.errors import ConfigError, InputError
from dds.storage.homes.home import ClientConfig
from dds.wire.invitation import VERSION, Contact, Invitation, invitation_text, parse_invitation

HOST, NODE = Contact(b"h" * 32, "ledger.example:4000"), Contact(b"n" * 32, "[2001:db8::1]:4001")
INVITATION = Invitation(VERSION, "village", b"g" * 32, (HOST,), (NODE,), gift=b"s" * 32)
TEXT = invitation_text(INVITATION)


def test_an_invitation_survives_mail_and_any_damage_is_noticed() -> None:
    assert TEXT.isalnum()
    for sent in (TEXT.upper(), f"<{TEXT}>.", f"`{TEXT}`", "> " + "=\r\n> ".join(textwrap.wrap(TEXT, 60))):
        assert parse_invitation(sent) == INVITATION
    for at, letter in enumerate(TEXT):
        for damaged in (TEXT[:at], *(TEXT[:at] + other + TEXT[at + 1 :] for other in ("", "é", "ab"[letter == "a"]))):
            with pytest.raises(InputError) as refused:
                parse_invitation(damaged)
            assert TEXT[-30:-10] not in refused.value.message


@pytest.mark.parametrize(
    "change",
    [{"version": 2}, {"network": "../x"}, {"nodes": ()}, {"genesis": None}, {"nodes": (replace(NODE, address='"\n:1'),)}],
)
def test_a_right_checksum_does_not_excuse_wrong_fields(change: dict[str, object]) -> None:
    with pytest.raises(InputError, match="cannot be used"):
        parse_invitation(invitation_text(replace(INVITATION, **change)))


def test_only_an_invitation_that_names_gateways_needs_a_newer_release() -> None:
    named = replace(INVITATION, gateways=("https://example.net",))
    assert parse_invitation(invitation_text(named)) == replace(named, version=2)
    assert parse_invitation(invitation_text(INVITATION)).version == 1
    assert merged(ClientConfig("village"), Survey(named, [HOST], [NODE])).public_url("/ipns/x") == "https://example.net/ipns/x"
    with pytest.raises(InputError, match="cannot be used"):
        parse_invitation(invitation_text(replace(named, gateways=("javascript:alert(1)",))))


async def test_a_newer_invitation_updates_a_home_and_an_older_or_foreign_one_does_not() -> None:
    home = merged(ClientConfig("village", ack="fast"), Survey(INVITATION, [HOST], [NODE]))
    moved, second = replace(HOST, address="new.example:4000"), Contact(b"2" * 32, "two.example:4000")
    home = merged(home, Survey(replace(INVITATION, ledger_hosts=(moved, second)), [moved], [NODE]))
    assert (home.ledger_access.hosts, home.bootstrap, home.ack) == ((str(moved), str(second)), (str(NODE),), "fast")
    assert merged(home, Survey(INVITATION, [], [NODE])) == home
    await require_same_network(home, INVITATION)
    with pytest.raises(ConfigError, match="its ledger differs"):
        await require_same_network(home, replace(INVITATION, genesis=b"x" * 32))


def test_a_node_is_also_named_by_a_public_address_of_the_other_family() -> None:
    four, private, six, second_six = (
        replace(NODE, address=f"{host}:4001") for host in ("5.5.1.2", "[fd00::2]", "[2a05:5::2]", "[2a05:5::3]")
    )
    silent = Contact(b"x" * 32, "[2a05:6::2]:4001")
    known = [silent, four, private, six, second_six]
    assert (_in_other_family([four], known), _in_other_family([six], known)) == ([six], [four])
