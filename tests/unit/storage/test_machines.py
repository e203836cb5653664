"""What makes a machine and a path the same source, and what makes them another."""

import os
import shutil

from dds.platforms.machines import linux_host
from dds.storage.client_state.sources import MACHINE_VARIABLE, machine_of, typed_path


def test_a_copied_home_is_another_machine_unless_the_user_names_it(tmp_path, monkeypatch):
    (home := tmp_path / "home").mkdir()
    original = machine_of(b"id", home)
    assert machine_of(b"id", home) == original != machine_of(b"id", shutil.copytree(home, tmp_path / "copy"))
    shutil.copytree(home.rename(tmp_path / "aside"), home)
    assert machine_of(b"id", home).id != original.id
    monkeypatch.setenv(MACHINE_VARIABLE, "build server")
    assert machine_of(b"id", home)[:2] == machine_of(b"restored", tmp_path)[:2] == (machine_of(b"", home).id, "build server")


def test_a_hostname_counts_unless_a_container_has_made_it_up(tmp_path, monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    without_id = linux_host("0123456789ab", tmp_path)
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/machine-id").write_text("an id")
    assert without_id.facts != linux_host("0123456789ab", tmp_path).facts != linux_host("ba9876543210", tmp_path).facts
    (tmp_path / ".dockerenv").touch()
    assert linux_host("0123456789ab", tmp_path) == linux_host("ba9876543210", tmp_path)
    assert linux_host("web", tmp_path).facts != linux_host("mail", tmp_path).facts


def test_a_clone_differs_by_its_network_card_but_not_by_what_comes_and_goes(tmp_path, monkeypatch):
    def card(name, address, bus="", assigned=0):
        (directory := tmp_path / "sys/class/net" / name).mkdir(parents=True, exist_ok=True)
        (directory / "address").write_text(f"{address}\n")
        (directory / "addr_assign_type").write_text(f"{assigned}\n")
        if bus:
            (device := tmp_path / "sys/devices" / bus).mkdir(parents=True)
            (directory / "device").symlink_to(device)
        return linux_host("web", tmp_path).facts

    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    original = card("ens3", "52:54:00:00:00:01", "pci0000:00/0000:00:03.0")
    assert card("docker0", "02:42:00:00:00:01") == original
    assert card("enx1", "00:e0:4c:00:00:01", "pci0000:00/0000:00:01.2/usb1/1-1") == original
    assert card("wlan0", "06:00:00:00:00:01", "pci0000:00/0000:00:02.0", assigned=3) == original
    assert card("ens3", "52:54:00:00:00:02") != original


def test_a_typed_path_keeps_its_links_also_in_the_working_directory(tmp_path, monkeypatch):
    root = tmp_path.resolve()
    (root / "dumps/1").mkdir(parents=True)
    (link := root / "current").symlink_to("dumps/1")
    monkeypatch.chdir(link)
    monkeypatch.setenv("PWD", str(link))
    assert typed_path("./db/") == typed_path(link / "db") == str(link / "db")
    assert typed_path(os.pardir) == str(root / "dumps")
    monkeypatch.setenv("PWD", str(root))  # a program has changed its directory since
    assert typed_path("db") == str(root / "dumps/1/db")
