"""Setting up a replicated ledger. The lab stories `nats_*` and `cometbft_*` run one across hosts."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.engines.comet_rpc import CometRpc
from dds.engines.replica import Replica
from dds.ledger.genesis import hash_of
from dds.ledger_host.cluster.comet_sidecar import agreed_anchor
from dds.ledger_host.cluster.light_rpc import PATH, relay_route
from dds.ledger_host.cluster.membership import parse_ticket
from dds.ledger_host.members import Member, checked_members
from dds.primitives.errors import InputError, PeerRefused
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.runtime.ports import free_ports
from dds.storage.homes.home import Home
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.transport.client import PeerClient
from dds.transport.server import PeerServer
from dds.wire.codec import encode
from tests.support.ledger.ledger_kit import START_MS
from tests.support.ledger.ledger_year import GENESIS, keeper_of

KEYS = [SigningKey(bytes([number]) * 32) for number in range(5)]
IDS = [id_text(key.public) for key in KEYS]
Command = Callable[..., Any]


@pytest.fixture
def ledger(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Command:
    """Runs `dds ledger ...` in a numbered home: its result, or the message of its refusal. Nothing is started or dialled."""
    for variable in ("DDS_COMETBFT", "DDS_NATS_SERVER"):
        monkeypatch.setenv(variable, sys.executable)

    def command(home: int, *argv: str) -> Any:
        status = run(["ledger", *argv, "--json", "--home", str(tmp_path / str(home))])
        out, err = capsys.readouterr()
        assert status in (exits.OK, exits.BAD_INPUT), err
        return json.loads(out) if status == exits.OK else json.loads(err.splitlines()[-1])["error"]["message"]

    return command


@pytest.mark.parametrize("engine", ["nats", "abci"])
def test_hosts_that_join_by_ticket_agree_and_nobody_else_can_use_it(ledger: Command, tmp_path: Path, engine: str) -> None:
    *peers, late = (f"--peer={ledger(at, 'prepare', '--advertise', f'host{at}.test:4100')['ledger']}" for at in range(1, 5))
    init = "init", "--network", "net", "--fund", f"{IDS[0]}=5", "--engine", engine, "--advertise", "host0.test:4100"
    assert "hosts, not 2" in ledger(0, *init, peers[0])
    ticket = ledger(0, *init, *peers)["ticket"]
    assert "genesis.bin is missing" in ledger(1, "run")
    assert "damaged" in ledger(1, "join", ticket[:-5])
    assert "does not include this host" in ledger(4, "join", ticket)
    assert ledger(1, "join", ticket) == ledger(1, "join", ticket)
    assert "another network or ledger" in ledger(1, "join", ledger(5, *init, "--fund", f"{IDS[1]}=5", *peers)["ticket"])
    grown = ledger(1, "invite", late)
    for at in range(5):
        ledger(at, "join", grown["ticket"])
        files, access = LedgerHome(tmp_path / f"{at}/ledger"), Home(tmp_path / str(at)).client_config().ledger_access
        assert access.hosts == files.config().members == tuple(grown["hosts"]) and len(access.hosts) == 5
        assert access.genesis == hash_of(files.genesis()) == bytes.fromhex(grown["genesis"])
        assert files.config().validators == (4 if engine == "abci" else 0)
    assert "lacks hosts" in ledger(0, "join", ticket)
    if engine == "nats":
        (secret,) = {load_key(tmp_path / f"{at}/ledger/cluster.key").seed for at in range(5)}
        assert secret not in encode(parse_ticket(ticket))


@pytest.mark.parametrize("third", ["0.0.0.0:4100", "127.0.0.1:4100", "b.test:4101", "c.test:65535", 'c"d:4100'])
def test_hosts_that_could_not_reach_each_other_are_refused(third: str) -> None:
    two = [f"{IDS[0]}@a.test:4100", f"{IDS[1]}@b.test:4100"]
    assert len(checked_members("nats", [*two, f"{IDS[2]}@b.test:4102"])) == 3
    with pytest.raises(InputError):
        checked_members("nats", [*two, f"{IDS[2]}@{third}"])


def test_state_sync_trusts_only_a_block_that_over_a_third_of_the_validators_name() -> None:
    *validators, follower = (Member.parse(f"{name}@host.test:4100") for name in IDS)
    hashes = {validators[0]: b"false", follower: b"false", validators[1]: b"true"}
    assert agreed_anchor(7, hashes, validators) is None
    anchor = agreed_anchor(7, hashes | {validators[2]: b"true"}, validators)
    assert anchor is not None and (anchor.block_hash, anchor.witnesses) == (b"true", validators[1:3])


async def test_only_light_client_calls_of_members_are_relayed() -> None:
    host, member, stranger = KEYS[:3]
    rpc = CometRpc(f"http://127.0.0.1:{free_ports(1)[0]}")  # nothing listens: a relayed call ends with 503
    server = PeerServer(host, network="net", routes=[relay_route(rpc, {NodeID(member.public)})])
    async with AsyncExitStack() as stack:
        port = await server.start("127.0.0.1", 0)
        stack.push_async_callback(server.stop, 0)
        stack.push_async_callback(rpc.close)
        for key, method, status in ((member, b"commit", 503), (member, b"net_info", 400), (stranger, b"commit", 403)):
            client = await stack.enter_async_context(PeerClient(key, network="net"))
            client.learn(NodeID(host.public), [("127.0.0.1", port)])
            with pytest.raises(PeerRefused) as refused:
                await client.post(NodeID(host.public), PATH, b'{"method": "%s"}' % method, max_bytes=1024, timeout_s=60)
            assert refused.value.status == status


@pytest.mark.parametrize("looks_at", [(2, 4, 7), (3, 6, 9)])
def test_checkpoints_are_of_the_same_blocks_whenever_a_host_writes_them(tmp_path: Path, looks_at: tuple[int, ...]) -> None:
    with closing(Replica.open(tmp_path / "ledger.sqlite", GENESIS)) as replica:
        keeper = keeper_of(replica, tmp_path)
        replica.on_durable = keeper.pin
        first_ms = (START_MS // keeper.period_ms + 1) * keeper.period_ms
        for height in range(1, 10):
            replica.apply(height, first_ms + (height - 1) * keeper.period_ms // 3, [])
            replica.commit()
            if height in looks_at:
                keeper.take_due()
        assert [offer.height for offer in keeper.offers()] == [1, 4, 7]
