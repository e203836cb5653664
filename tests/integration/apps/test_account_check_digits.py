"""Accounts with check digits."""

import json
import string

import pytest

from dds.apps.cli.common import exits
from dds.primitives.errors import InputError
from dds.primitives.ids import account_text, id_text, parse_account
from tests.integration.apps.test_cli_ledger import desk as desk

ACCOUNT = bytes(range(32))
TEXT = "aaaqeayeaudaocajbifqydiob4ibceqtcqkrmfyydenbwha5dypq-seth5cq"


def test_both_forms_name_the_same_account():
    assert account_text(ACCOUNT) == TEXT
    assert parse_account(TEXT) == parse_account(TEXT.upper()) == parse_account(id_text(ACCOUNT)) == ACCOUNT


def test_every_single_typo_is_refused():
    typos = set()
    for at in range(len(TEXT)):
        typos.add(TEXT[:at] + TEXT[at : at + 2][::-1] + TEXT[at + 2 :])
        for typed in ("", *string.ascii_lowercase, *string.digits, "-", "é"):
            typos |= {TEXT[:at] + typed + TEXT[at + 1 :], TEXT[:at] + typed + TEXT[at:]}
    for typo in typos - {TEXT}:
        with pytest.raises(InputError, match="mistyped"):
            parse_account(typo)


def test_a_typo_moves_no_money_and_json_keeps_the_bare_form(desk, capsys):
    def result(*words):
        capsys.readouterr()
        assert desk.run(*words, "--json") == exits.OK
        return json.loads(capsys.readouterr().out)

    before = result("wallet", "show")
    assert desk.run("wallet", "send", "b" + TEXT[1:], "1", "--yes") == exits.BAD_INPUT
    assert "mistyped" in capsys.readouterr().err
    assert result("wallet", "show") == before
    assert result("wallet", "send", TEXT, "1", "--yes")["to"] == result("explain", TEXT)["id"] == id_text(ACCOUNT)
    shown = result("wallet", "show", TEXT)
    assert (shown["account"], shown["account_checked"], shown["balance"]) == (id_text(ACCOUNT), TEXT, 10**12)
    assert desk.run("wallet", "show", id_text(ACCOUNT)) == exits.OK
    assert TEXT in capsys.readouterr().out
