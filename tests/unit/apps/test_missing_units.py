"""A number without its unit is read as it was plainly meant, or questioned."""

import io

import pytest
import typer

from dds.apps.cli.admin.doctor_sizes import check_sizes
from dds.apps.cli.common.missing_units import CONTENT_SIZES, SETTINGS, with_units
from dds.apps.cli.main import build, run
from dds.primitives.amounts import parse_duration_ms, parse_rate, parse_size
from dds.storage.homes.home import NodeConfig
from dds.storage.homes.server_config import GatewayConfig


def test_every_size_of_every_command_is_examined():
    def sizes(command):
        yield from (each.name for each in command.params if each.metavar == "SIZE")
        for each in getattr(command, "commands", {}).values():
            yield from sizes(each)

    assert set(sizes(typer.main.get_command(build()))) == {*SETTINGS, *CONTENT_SIZES}


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("node set --traffic 500", "do you mean 500GB?"),
        ("node set --traffic 2_000/month", "do you mean 2000GB?"),
        ("node init --network net --capacity 500", "do you mean 500GB?"),
        ("node init --network net --upload 20", "too low"),
        ("gateway admit key --quota 100", "do you mean 100MB?"),
    ],
)
def test_without_a_terminal_the_command_stops(tmp_path, capsys, line, said):
    assert run(["--home", str(tmp_path / "home"), *line.split()]) == 2
    assert said in capsys.readouterr().err and not list(tmp_path.rglob("*.toml"))


def test_a_terminal_is_asked_and_only_about_what_is_implausible(monkeypatch):
    terminal = io.StringIO("y\n")
    terminal.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", terminal)
    said = []
    plain = {"capacity": "21474836480", "quota": "500B", "total_quota": "0", "term": "30", "over": "6m", "size": "20"}
    assert with_units({"traffic": "500", **plain}, said.append, may_ask=True) == {"traffic": "500GB", **plain}
    assert [each.split()[-1] for each in said] == ["30d", "6mo", "20GB"]


def test_units_may_be_spelled_out_or_shortened():
    assert [parse_size(each) for each in ("2 Terabytes", "5 GByte", "1 mebibyte")] == [2 * 10**12, 5 * 10**9, 1 << 20]
    assert [parse_duration_ms(each) for each in ("30 sec", "2 hrs", "1wk")] == [30_000, 7_200_000, 604_800_000]
    assert parse_rate("Unlimited") == 0


def test_the_doctor_finds_them_in_files():
    configs = NodeConfig("n", "net"), NodeConfig("n", "net", monthly_traffic_bytes=500), GatewayConfig(key_quota="100")
    assert [len(list(check_sizes(each, "file"))) for each in configs] == [0, 1, 1]
