import codecs
import dataclasses
import os
import stat
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.primitives.errors import ConfigError, InputError
from dds.primitives.ids import id_text
from dds.storage.disk.config_file import keys_of, load_config
from dds.storage.disk.fileops import FileOps, write_atomic
from dds.storage.homes.addresses import parse_host_port, parse_node_address
from dds.storage.homes.home import (
    ClientConfig,
    Home,
    NodeConfig,
    NodeHome,
    NodeState,
    Ports,
    home_path,
    keep_ports,
    load_client_config,
    load_node_config,
    write_client_config,
    write_node_config,
)
from dds.storage.ledger_state.ledger_home import LedgerConfig

NODE = id_text(bytes(range(32)))


def test_written_configurations_read_back_the_same(tmp_path: Path) -> None:
    client = ClientConfig(
        network="net-1", bootstrap=(f"{NODE}@127.0.0.1:7001",), dht_bootstrap=("[::1]:7002",), ledger=f"{NODE}@[::1]:7003"
    )
    node = NodeConfig(name="n00", network="net-1", port=7001, roles=("ssn", "origin"), advertised=("example.org:80",))
    write_client_config(tmp_path / "config.toml", client)
    write_node_config(tmp_path / "node.toml", node)
    assert load_client_config(tmp_path / "config.toml") == client
    assert load_node_config(tmp_path / "node.toml") == node
    assert stat.S_IMODE((tmp_path / "node.toml").stat().st_mode) == 0o600


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('name = "a"', "network"),
        ('name = "a"\nnetwork = "n"\nport = 70000', "port"),
        ('name = "a"\nnetwork = "n"\nport = "7000"', "port"),
        ('name = "a"\nnetwork = "n"\nroles = ["king"]', "roles"),
        ('name = "a"\nnetwork = "n"\nroles = []', "roles"),
        ('name = "../a"\nnetwork = "n"', "name"),
        ('name = "a"\nnetwork = "n"\ncapacity_bytes = -1', "capacity_bytes"),
        ('name = "a"\nnetwork = "n"\nbootstrap = ["nobody"]', "bootstrap"),
        ('name = "a"\nnetwork = "n"\ncapacity = 1', "capacity"),
        ('name = "a"\nnetwork = "n"\nmemory_bytes_max = 1e300', "memory_bytes_max"),
    ],
)
def test_a_bad_value_is_refused_naming_file_and_key(tmp_path: Path, text: str, key: str) -> None:
    path = tmp_path / "node.toml"
    path.write_text(text)
    with pytest.raises(ConfigError) as caught:
        load_node_config(path)
    assert str(path) in caught.value.message
    assert key in caught.value.message


@pytest.mark.parametrize(
    "address", ["nobody", f"{NODE}@", f"{NODE}@host", f"{NODE}@host:0", f"{NODE[:-1]}1@host:1", "127.0.0.1:7001"]
)
def test_a_ledger_that_is_no_node_address_is_refused(tmp_path: Path, address: str) -> None:
    path = tmp_path / "config.toml"
    path.write_text(f'network = "n"\nledger = "{address}"\n')
    with pytest.raises(ConfigError) as caught:
        load_client_config(path)
    assert str(path) in caught.value.message


def test_a_home_without_a_ledger_is_a_home(tmp_path: Path) -> None:
    path = tmp_path / "config.toml"
    path.write_text('network = "n"\n')
    assert load_client_config(path).ledger == ""


@given(st.binary(max_size=200))
def test_foreign_bytes_are_a_config_error_or_a_configuration(tmp_path_factory: pytest.TempPathFactory, raw: bytes) -> None:
    path = tmp_path_factory.getbasetemp() / "hostile.toml"
    path.write_bytes(b'network = "n"\n' + raw)
    with suppress(ConfigError):
        assert load_client_config(path).network == "n"


def test_what_could_not_be_read_again_is_never_written(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="name"):
        write_node_config(tmp_path / "node.toml", NodeConfig(name='a"\n', network="n"))
    assert not list(tmp_path.iterdir())


def test_addresses_are_split_and_nonsense_is_refused() -> None:
    assert parse_node_address(f"{NODE}@127.0.0.1:7001") == (bytes(range(32)), "127.0.0.1", 7001)
    assert parse_host_port("[::1]:80") == ("::1", 80)
    for text in ("", "host", "host:", ":80", "::1:80", "[host]:80", "h:0", "h:65536", "h:٣", "h:-1", f"{NODE}:1"):
        with pytest.raises(InputError):
            parse_node_address(text)
    for text in ("", "host", "host:", ":80", "::1:80", "h:0", "h:65536", "h:٣", "h:-1"):
        with pytest.raises(InputError):
            parse_host_port(text)


def test_the_home_is_the_option_then_the_variable_then_the_dot_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DDS_HOME", str(tmp_path / "variable"))
    assert home_path(tmp_path / "option") == tmp_path / "option"
    assert home_path() == tmp_path / "variable"
    monkeypatch.delenv("DDS_HOME")
    monkeypatch.setenv("HOME", str(tmp_path))
    assert home_path() == tmp_path / ".dds"


def test_a_new_home_is_closed_to_others_and_not_connected(tmp_path: Path) -> None:
    home = Home.open(tmp_path / "a" / "b")
    assert stat.S_IMODE(home.root.stat().st_mode) == 0o700
    with pytest.raises(ConfigError, match="not connected"):
        home.client_config()


def test_a_home_that_others_can_write_is_refused(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    os.chmod(shared, 0o777)
    with pytest.raises(ConfigError, match="writable by other users"):
        Home.open(shared)
    (tmp_path / "file").write_text("")
    with pytest.raises(ConfigError, match="not a directory"):
        Home.open(tmp_path / "file")


def test_a_torn_state_file_is_no_state(tmp_path: Path) -> None:
    node = NodeHome(tmp_path)
    assert node.read_state() is None
    state = NodeState(pid=7, id=NODE, address="127.0.0.1:7001")
    node.write_state(state)
    assert node.read_state() == state
    node.state_file.write_bytes(node.state_file.read_bytes()[:-3])
    assert node.read_state() is None


# -- files as people save them ---------------------------------------------------------------------------------------------


HAND_WRITTEN = """\
# the machine in the cellar
name = "cellar"   # as the label on it says
network = "n"
roles = ["ssn"]

capacity_bytes = "1.5 TB"
"""


@pytest.mark.parametrize(
    "raw",
    [
        HAND_WRITTEN.encode("utf-8-sig"),
        HAND_WRITTEN.encode("utf-16"),
        codecs.BOM_UTF16_BE + HAND_WRITTEN.encode("utf-16-be"),
        HAND_WRITTEN.replace("\n", "\r\n").encode(),
        HAND_WRITTEN.replace("\n", "\r").encode(),
        HAND_WRITTEN.replace(" = ", "\u00a0=\u202f").replace("1.5 TB", "1.5\u00a0TB").encode(),
    ],
    ids=["utf-8 with a mark", "utf-16", "utf-16 big-endian", "windows", "old mac", "other spaces"],
)
def test_a_configuration_is_the_same_however_an_editor_saves_it(tmp_path: Path, raw: bytes) -> None:
    path = tmp_path / "node.toml"
    path.write_bytes(raw)
    assert load_node_config(path) == NodeConfig("cellar", "n", capacity_bytes=15 * 10**11)


@pytest.mark.parametrize(
    ("line", "told", "todo"),
    [
        ("region = “eu”", "line 3: not TOML: Invalid value: region = “eu”", "straight"),
        ("region = 'eu’", 'not TOML: Expected "\'"', "straight"),
        ("capacity_bytes = 10 GiB", "line 3: not TOML", "go in straight quotes"),
        ("capacity_bytes = 1,5", "line 3: not TOML", "1.5 with a point"),
        ("lan = Yes", "line 3: not TOML", "true or false"),
        ("```", "line 3: not TOML: Invalid statement: ```", "key = value"),
        ('capacity_bytes = "1,5 TB"', "capacity_bytes: not a size: '1,5 TB' has a comma", "1.5 with a point"),
        ('capacity = "1 TB"', "unknown key 'capacity'", "did you mean capacity_bytes?"),
        ('read_price = "5"', "read_price: invalid amount", "0.5 ECHO"),
    ],
)
def test_a_slip_of_the_pen_is_told_with_its_place_its_cause_and_the_cure(
    tmp_path: Path, line: str, told: str, todo: str
) -> None:
    path = tmp_path / "node.toml"
    path.write_text(f'name = "a"\nnetwork = "n"\n{line}\nlog_level = "info"\n')
    with pytest.raises(ConfigError) as caught:
        load_node_config(path)
    assert caught.value.message.startswith(f"{path}: {told}") and todo in str(caught.value.hint)


@pytest.mark.parametrize(
    ("raw", "told"),
    [("name = 'a'\nregion = 'Süd'".encode("cp1252"), "line 2: the byte 0xfc"), ("name = 'a'".encode("utf-16-le"), "UTF-16")],
)
def test_an_encoding_that_cannot_be_known_is_refused_and_named(tmp_path: Path, raw: bytes, told: str) -> None:
    path = tmp_path / "node.toml"
    path.write_bytes(raw)
    with pytest.raises(ConfigError) as caught:
        load_node_config(path)
    assert told in caught.value.message and "UTF-8" in str(caught.value.hint)


@pytest.mark.parametrize("kind", [ClientConfig, NodeConfig, LedgerConfig])
def test_no_value_is_refused_with_a_regular_expression(tmp_path: Path, kind: type) -> None:
    path, good = tmp_path / "file.toml", {"name": '"a"', "network": '"n"'}
    names = [field.name for field in keys_of(kind)]
    for name in names:
        for bad in ('"a b\\u0007"', '["a b\\u0007"]', "-1", "1.5", "1979-05-27"):
            lines = {key: value for key, value in good.items() if key in names} | {name: bad}
            path.write_text("".join(f"{key} = {value}\n" for key, value in lines.items()))
            with pytest.raises(ConfigError) as caught:
                load_config(path, kind)
            assert caught.value.message.startswith(f"{path}: {name}: ")
            assert not any(sign in caught.value.message for sign in ("regex", "^", "`", "{0,", "Expected"))


def test_amounts_and_times_may_be_written_with_their_units(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    chosen = 'trash_window_s = "2 days"\nedge_ttl_s = "60"\nreading_deposit = "0.5 ECHO"\nread_price = 7\nlog_level = "Debug"\n'
    path.write_text(f'name = "a"\nnetwork = "n"\n{chosen}')
    config = load_node_config(path)
    assert (config.trash_window_s, config.edge_ttl_s, config.reading_deposit, config.read_price) == (172_800, 60, 5 * 10**11, 7)
    assert config.log_level == "debug"


def test_a_change_keeps_what_somebody_wrote_and_freezes_no_default(tmp_path: Path) -> None:
    path, real = tmp_path / "node.toml", tmp_path / "dotfiles.toml"
    real.write_bytes(HAND_WRITTEN.replace("\n", "\r\n").encode())
    path.symlink_to(real.name)
    write_node_config(path, dataclasses.replace(load_node_config(path), name="attic", region="eu"))
    assert path.is_symlink()
    changed = HAND_WRITTEN.replace('"cellar"', '"attic"') + 'region = "eu"\n'
    assert real.read_bytes().decode() == changed.replace("\n", "\r\n")
    write_node_config(path, load_node_config(path))
    assert real.read_bytes().decode() == changed.replace("\n", "\r\n")


def test_a_new_file_says_what_was_chosen_and_shows_the_rest_as_comments(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    write_node_config(path, NodeConfig("a", "n", port=7001), chosen=["capacity_bytes"])
    lines = path.read_text().splitlines()
    assert [line for line in lines if not line.startswith("#")] == [
        'name = "a"',
        'network = "n"',
        "port = 7001",
        f"capacity_bytes = {20 << 30}",
    ]
    assert "# read_price = 1862" in lines
    path.write_text("\n".join(line.removeprefix("# ") for line in lines[1:]))
    assert load_node_config(path) == NodeConfig("a", "n", port=7001)


def test_ports_that_a_node_was_given_are_taken_again_and_its_own_file_wins(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(HAND_WRITTEN)
    keep_ports(path, Ports(7001, 7002))
    assert path.read_text() == HAND_WRITTEN
    assert (load_node_config(path).port, load_node_config(path).dht_port) == (7001, 7002)
    path.write_text(HAND_WRITTEN + "port = 8001\n")  # as earlier releases noted it, or its owner
    assert (load_node_config(path).port, load_node_config(path).dht_port) == (8001, 7002)


def test_a_replaced_file_survives_a_power_cut_under_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[tuple[Path, bytes]] = []
    path = tmp_path / "file"
    monkeypatch.setattr(FileOps, "sync_directory", lambda _ops, directory: synced.append((directory, path.read_bytes())))
    write_atomic(path, b"new")
    assert synced == [(tmp_path, b"new")]


@pytest.mark.parametrize("load", [load_client_config, load_node_config])
def test_the_keys_of_the_former_iroh_endpoint_are_ignored(load, tmp_path: Path) -> None:
    path, required = tmp_path / "stored.toml", 'network = "n"\n' + 'name = "n"\n' * (load is load_node_config)
    path.write_text(required)
    plain = load(path)
    path.write_text(required + 'iroh = true\niroh_port = 4002\niroh_relays = ["https://relay.example.org"]\n')
    assert load(path) == plain
