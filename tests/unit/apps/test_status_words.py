"""The words and the order of `dds status`, and the safeguards that it finds in a home."""

import json
import os
from dataclasses import replace

import pytest

from dds.apps.cli.admin.status import screen
from dds.apps.cli.common import exits
from dds.apps.cli.common.checks import exit_code_of
from dds.apps.cli.common.session import Session
from dds.apps.cli.main import run
from dds.client.checks.contents import Records
from dds.client.checks.network import RollCall
from dds.client.checks.own_node import finding_check
from dds.client.checks.safeguards import check_safeguards
from dds.client.checks.summary import Findings, summarize
from dds.client.objects.health import Trouble
from dds.client.objects.listing import ContentRow
from dds.primitives.cid import cid_of
from dds.protocol.references import Role
from dds.protocol.verdict import Check, Finding
from dds.runtime import boot, service_control
from dds.runtime.services import node_service, unit_text
from dds.storage.homes.backup_note import BackupNote, write_backup_note
from dds.storage.homes.home import Home, NodeConfig, private_directory, write_node_config
from dds.storage.homes.key_backup import COVERED_FILE, back_up_keys, keys_without_backup, restore_keys
from dds.storage.homes.keyfile import create_key

NOW_MS = 1_800_000_000_000
END_MS = NOW_MS + 90 * 86_400_000
PHOTO = cid_of(b"photo")
ROW = ContentRow(PHOTO, "photo", "file", "small", 2048, 0, "healthy", 4, 4, "paid", "", END_MS, 1, NOW_MS, None, None, None)
ROW = replace(ROW, stored_until_ms=END_MS, verdict="safe", losses_survived=2)
NO_BACKUP = Check("safeguard", "warn", "no key backup", "dds key backup FILE", {"code": "no-key-backup"})


def status(*checks, row=ROW, trouble="", held=0, is_partial=False, **facts):
    records = Records(NOW_MS, [row], [Trouble(PHOTO, "photo", trouble, "")] * bool(trouble), held, is_partial)
    known = {"network": "village", "is_paid": True, "has_ledger": True, "is_listed": True, "has_terms": True}
    return summarize(Findings(records, list(checks), **known | facts))


@pytest.mark.parametrize(
    ("found", "state", "words"),
    [
        (status(), "safe", "Safe: 1 object (2.0 KiB) can be read"),
        (status(), "safe", "Any 2 nodes may be lost"),
        (status(trouble="weak-link"), "at-risk", "1 object depends on too few nodes"),
        (status(trouble="cut-off"), "unreadable", "Not readable now"),
        (status(trouble="silent"), "safe", "although some holders are down"),
        (status(Check("renewal", "warn", "off")), "safe", "Safe for now"),
        (status(NO_BACKUP), "at-risk", "you have no key backup"),
        (status(NO_BACKUP, has_terms=False), "at-risk", "has not confirmed"),
        (status(trouble="at-risk"), "at-risk", "1 object has little redundancy left"),
        (status(trouble="ended"), "at-risk", "1 object has expired"),
        (status(held=2), "at-risk", "2 objects are only on this machine"),
        (status(NO_BACKUP, trouble="lost"), "unreadable", "Not readable now: 1 of 1 object"),
        (status(row=replace(ROW, looked_ms=NOW_MS + 1, verdict=None)), "unknown", "1 object could not be checked"),
        (status(has_terms=False), "unknown", "can be read, but the ledger has not confirmed"),
        (status(is_partial=True), "unknown", "not restored yet"),
        (status(is_listed=False), "unknown", "cannot tell"),
    ],
)
def test_only_what_was_confirmed_now_is_safe(found, state, words):
    assert found.answers["data"].state == state and words in found.answers["data"].text


def test_a_sites_address_is_checked_but_not_counted():
    address = replace(ROW, content=cid_of(b"address"), role=Role.ADDRESS, looked_ms=None, verdict=None)
    data = summarize(Findings(Records(NOW_MS, [ROW, address]), network="village", is_listed=True)).answers["data"]
    assert (data.facts["objects"], data.state) == (1, "unknown")


def test_failures_come_first_and_then_what_loses_data_soonest():
    def warn(name, **detail):
        return Check(name, "warn", f"{name} {detail}", "do", detail)

    ordered = [
        Check("hosts", "fail", "the ledger"),
        warn("contents", code="at-risk"),
        warn("money", is_urgent=True),
        NO_BACKUP,
        warn("nodes"),
        warn("space"),
        warn("safeguard", code="no-alerts"),
        warn("upgrade"),
        Check("safeguard", "ok", "root", "protect", {"code": "root-key", "is_advice": True}),
    ]
    repeated = [warn("renewal"), Check("verdict", "fail", "failing"), finding_check(Finding("no-ledger", "cannot", ""))]
    assert status(Check("disk", "ok", "free"), *repeated, *reversed(ordered)).steps == ordered
    assert status(*ordered, is_reader=True).steps == ordered[:1]


@pytest.mark.parametrize(
    ("check", "code"),
    [
        (NO_BACKUP, exits.OK),
        (finding_check(Finding("stopped", "", "")), exits.OK),
        (finding_check(Finding("unreachable", "", "")), exits.UNAVAILABLE),
        (finding_check(Finding("disk-full", "", "", "store")), exits.FAILED),
        (Check("contents", "warn", "", "", {"code": "lost"}), exits.FAILED),
    ],
)
def test_the_exit_status(check, code):
    assert exit_code_of(status(check).checks) == code


def test_a_large_home_with_many_troubles_fits_one_screen():
    nodes = [bytes([number]) * 32 for number in range(64)]
    roll = RollCall(nodes, nodes[:40], {nodes[39]: "attic"})
    command = f"dds repair '{'long name ' * 9}'"
    checks = [Check("alert", "warn", f"{number} \x1b[2J{'x' * 900}", f"to undo it: {command}") for number in range(50)]
    found = status(*checks, row=replace(ROW, posts=100_000), roll=roll)
    lines = screen(found, Session(), 80)
    assert sum(len(line) // 81 + 1 for line in lines) <= 22 and "\x1b" not in "".join(lines)
    assert lines[-1].endswith("more: dds status --verbose") and command in [line.strip() for line in lines]
    assert "100,000 objects" in lines[1]
    assert found.answers["nodes"].text.endswith("and 37 more.") and '"attic", ' in found.answers["nodes"].text
    assert any(line.startswith("50. ") for line in screen(found, Session(verbose=True), 80))


def test_a_backup_that_has_gone_wrong_is_never_left_out():
    codes = ["other"] * 9 + ["backup-suspicious", "backup-partial", "backup-failed"]
    checks = [Check("alert", "warn", f"{code} {at} {'x ' * 200}", "", {"code": code}) for at, code in enumerate(codes)]
    text = "\n".join(screen(status(NO_BACKUP, *checks), Session(), 80))
    assert all(code in text for code in codes) and f"and {9 - text.count('other')} more" in text


def test_a_new_machine_is_led_to_a_network_and_gets_no_home(tmp_path, capsys):
    assert run(["status", "--home", str(tmp_path / "home")]) == exits.FAILED
    assert "dds network join INVITATION" in capsys.readouterr().out and not any(tmp_path.iterdir())
    assert run(["status", "--json", "--home", str(private_directory(tmp_path / "home"))]) == exits.FAILED
    said = json.loads(capsys.readouterr().out)
    assert said["data"] is None and "dds network join" in said["next"][0]["todo"] and not any((tmp_path / "home").iterdir())


@pytest.fixture
def operator(tmp_path):
    home = Home.open(tmp_path / "home")
    home.identity()
    private_directory(home.node.root)
    create_key(home.node.key_file)
    write_node_config(home.node.config_file, NodeConfig("attic", "village"))
    return home


def missing(home):
    return [each.fact("code") for each in check_safeguards(home)]


def test_a_key_backup_is_outdated_by_a_new_key_but_not_by_a_gift(operator, tmp_path):
    assert "no-key-backup" in missing(operator)
    back_up_keys(operator.root, tmp_path / "keys.age", "a long passphrase")
    create_key(private_directory(operator.wallets_dir) / "gift-1.key")
    assert keys_without_backup(operator) == []
    create_key(operator.wallets_dir / "savings.key")
    assert keys_without_backup(operator) == ["wallets/savings.key"] and "old-key-backup" in missing(operator)
    restore_keys(tmp_path / "new", tmp_path / "keys.age", "a long passphrase")
    assert keys_without_backup(Home(tmp_path / "new")) == []


def test_a_backup_by_an_earlier_release_covers_the_keys_before_it(operator):
    operator.note_backed_up()
    assert not (operator.root / COVERED_FILE).exists() and keys_without_backup(operator) == []
    os.utime(operator.root / "backed-up", (1, 1))
    assert keys_without_backup(operator) == ["node/node.key"]


def test_a_backup_counts_only_once_its_owner_has_confirmed_the_passphrase(operator, tmp_path):
    note = BackupNote(operator.identity().public, bytes(tmp_path / "keys.age"), "generated words")
    write_backup_note(operator, note)
    (check,) = (each for each in check_safeguards(operator) if each.fact("code") == "key-backup-not-moved")
    assert status(check).answers["data"].state == "at-risk" and note.passphrase not in str(check)


def test_a_daemon_that_serves_only_its_empty_home_needs_no_safeguard(operator):
    write_node_config(operator.node.config_file, NodeConfig("attic", "village", roles=("origin",)))
    assert missing(operator) == []


def test_a_node_starts_at_boot_only_with_an_enabled_unit_and_lingering(operator, tmp_path, monkeypatch):
    monkeypatch.setattr(service_control, "SYSTEMD_STATE", tmp_path / "systemd")
    monkeypatch.setattr(service_control, "SYSTEM_UNITS", tmp_path / "system")
    monkeypatch.setattr(boot, "LINGERING", tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("LOGNAME", "ann")
    assert "not-at-boot" not in missing(operator), "without systemd, something else may start it"
    (wants := tmp_path / "systemd/user/default.target.wants").mkdir(parents=True)
    unit = wants.parent / "dds-village-node.service"
    unit.write_text(unit_text(node_service(operator), unit.name, user=None))
    assert "not-at-boot" in missing(operator)
    (wants / unit.name).symlink_to(unit)
    assert "not-at-boot" in missing(operator)
    (tmp_path / "ann").touch()
    assert "not-at-boot" not in missing(operator)
