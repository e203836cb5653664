"""A home that names no ledger reads, and every way to write tells it what to do."""

import pytest

from dds import SyncClient
from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.client.discovery.network import Network
from dds.primitives.errors import InputError
from tests.support.network.node_sites import REQUIRE_LEDGER


@pytest.fixture(scope="module")
def link(world):
    return world.put(b"stored earlier")


@pytest.fixture(autouse=True)
def as_released(link, monkeypatch):
    monkeypatch.setattr(Network, "require_ledger", REQUIRE_LEDGER)


def test_python_reads_and_does_not_write(world, link, tmp_path):
    (tmp_path / "index.html").write_text("new")
    owner = world.owner
    for write in (
        lambda: owner.put(b"new"),
        lambda: owner.backup(tmp_path),
        lambda: owner.publish(tmp_path, name="site"),
        lambda: owner.remove(link),
        lambda: owner.renew(link),
        lambda: owner.repair(link),
        lambda: owner.move(link, "hot"),
    ):
        with pytest.raises(InputError, match="names no ledger") as refused:
            write()
        assert "dds recover" in refused.value.hint
    assert [each.content for each in owner.list()] == [link]
    with SyncClient(world.reader) as reader:
        assert reader.read(link) == b"stored earlier"


@pytest.mark.parametrize("words", ["s3 run --port 0", "gateway run --port 0 --uploads anyone", "recover", "renew --auto 5"])
def test_servers_that_write_and_commands_that_pay_name_the_steps(world, capsys, words):
    assert run(["--home", str(world.reader), *words.split()]) == exits.BAD_INPUT
    assert "dds ledger init" in capsys.readouterr().err
