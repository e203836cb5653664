"""Released constructors and small functions still accept their arguments."""

import subprocess
import sys
from contextlib import asynccontextmanager, closing, nullcontext
from dataclasses import fields
from types import SimpleNamespace

import pytest
from dds.client.move.usage import Job, Live
from dds.client.pay.put_escrow import PutEscrow
from dds.protocol.lacking import is_eager

from dds.client.keys.build_keys import BuildKey
from dds.client.payment.escrowed.claims import EscrowClaims
from dds.content.block import child_positions
from dds.content.dagpb import PBLink
from dds.gateway.errors import Refusal
from dds.gateway.headers import matches_etag
from dds.gateway.redirects import find_turn, parse_rules
from dds.ledger.machine import Context, apply_block, apply_raw
from dds.ledger.params import devnet_params
from dds.ledger_host.cluster.member import run_member
from dds.ledger_host.cluster.nats_sidecar import NatsSidecar
from dds.node.context import NodeContext
from dds.node.home.syncing import releasing
from dds.primitives.errors import ConfigError
from dds.protocol.discovery import unseal_all
from dds.protocol.heads import Holder, Replica, may_vote
from dds.s3.calls.call import Call, Request
from dds.s3.hosting import Hosted, Settings, hosting
from dds.wire.discovery import NODE, SEGMENT_HOOK, node_place, seal
from dds.wire.ledger import Transfer
from tests.integration.client.test_posts import world
from tests.integration.ledger_host.test_ledger_members import IDS, LedgerHome, ledger  # noqa: F401 - a fixture
from tests.support.ledger.ledger_moves import World
from tests.support.network.bucket_kit import put
from tests.support.patience import HANG_S


def test_records_assume_the_worst_of_what_they_are_not_told():
    assert Live(1, 1, b"root").has_dead and not Live(1, 1, b"root", has_dead=False).has_dead
    assert Job(None, b"contract", []).cost_max == sys.maxsize
    assert BuildKey(None, b"account", 5) == BuildKey(None, b"account", 5, None)


def test_an_escrow_claims_what_is_not_earmarked():
    escrow = PutEscrow(None, None, "standard", (10, 6), EscrowClaims(), None)
    escrow.agree(None, SimpleNamespace(quote=SimpleNamespace(total=10), price_max=1, deposit=2), earmarked=3)
    assert (escrow.claim.amount, escrow.claim.unsent) == (7, 2)


@pytest.mark.parametrize("lacking", [["heads"], ["heads", "logs"]])
def test_a_node_context_opens_the_stores_that_it_lacks(tmp_path, lacking):
    given = {each.name: each.name for each in fields(NodeContext) if each.name not in lacking}
    given["files"] = SimpleNamespace(root=tmp_path)
    for context in NodeContext(*given.values()), NodeContext(**given):
        assert {name: getattr(context, name) for name in given} == given
        for name in lacking:
            with closing(getattr(context, name)) as store:
                assert store.first_due(1) == []


def test_pure_functions():
    holder, place = Holder(0, bytes(32), b"new"), node_place("net", 0)
    assert may_vote(holder, replica=Replica(joined=b"new")) and not may_vote(holder, replica=Replica())
    assert matches_etag(if_none_match='"a", W/"b"', etag='"b"') and not matches_etag(if_none_match='"a"', etag='"b"')
    assert child_positions(5, tuple(PBLink(b"", None, size) for size in (2, None, 1))) == [5, 7, None]
    assert unseal_all([b"junk", seal(place, NODE, b"node"), seal(place, SEGMENT_HOOK, b"other")], place, NODE) == [b"node"]
    assert is_eager(devnet_params(0)) and not is_eager(devnet_params(0, 60_000))
    assert find_turn(parse_rules(b"/a /b 302"), [b"a"], "").to == "/b"
    with pytest.raises(Refusal):
        parse_rules(b"/a")


def test_transactions_are_applied_only_to_the_named_network():
    here = World()
    raw, network = here.sign(here.publishers[0], Transfer(here.readers[0].public, 1), 0), here.state.chain.network
    with pytest.raises(ConfigError):
        apply_raw(here.state, "other", raw)
    assert apply_block(here.state, network, [raw], Context(1, 0)).results[0].events
    assert "nonce" in apply_raw(here.state, network, raw).code


async def test_s3_is_hosted_and_called(tmp_path):
    async def body():
        yield b"document"

    def stop(warning):
        raise InterruptedError(warning)

    async with world(tmp_path) as here, hosting(here.client, Settings()) as served:
        store, held = served.store, []
        await store.create_bucket("media")
        call = Call(
            Request("PUT", "/", [], {}, {}, "", "", is_virtual_host=False), store, "owner", None, None, body, held.append
        )
        assert await call.document() == b"document" and held == [0]
        assert [each async for each in call.exchange.download(store.span(await put(store, "key", b"0123"), 1, 3))] == [b"12"]
        served.server.store = await served.stores.snapshot(ConfigError("no buckets"))
        hosted = Hosted(served.port, served.server, served.keys, None, served.open_writer)
        with pytest.raises(InterruptedError, match="cannot accept writes yet"):
            await hosted.supervise(stop)
        await hosted._try_writing()
        assert hosted.store.is_writer


async def test_releasing_takes_a_home(tmp_path):
    async with world(tmp_path) as here:
        with pytest.raises(InterruptedError):
            async with releasing(here.client.home):
                raise InterruptedError


@pytest.fixture
def files(ledger, tmp_path):  # noqa: F811 - the fixture
    peers = [f"--peer={ledger(at, 'prepare', '--advertise', f'host{at}.test:4100')['ledger']}" for at in range(1, 4)]
    ledger(0, "init", "--network", "net", "--fund", f"{IDS[0]}=5", "--engine", "nats", "--advertise", "host0.test:4100", *peers)
    return LedgerHome(tmp_path / "0/ledger")


async def test_a_member_serves_under_its_lock_and_resynchronizes(files, monkeypatch):
    """No program is started and no host is dialled."""
    engines = []

    @asynccontextmanager
    async def serving(config, routes):
        with pytest.raises(ConfigError, match="in use"):
            await run_member(files, serving)
        yield config.engine

    async def left_behind(self, engine):
        engines.append(engine)

    async def resynchronize(self):
        raise InterruptedError

    monkeypatch.setattr(NatsSidecar, "running", lambda self: nullcontext(self.config))
    monkeypatch.setattr(NatsSidecar, "until_left_behind", left_behind)
    monkeypatch.setattr(NatsSidecar, "resynchronize", resynchronize)
    with pytest.raises(InterruptedError):
        await run_member(files, serving)
    assert engines == ["nats"]


def test_quotes_find_the_users_of_a_world(tmp_path):
    code = """
import os, pathlib, sys
from dds.harness.sim.tester import quotes, run
leave = os._exit
run.Quotes = lambda users: leave(7 if quotes.Quotes(users.world)._quoted == users.library.on_quote else 1)
run.play(1, pathlib.Path(sys.argv[1]), run.Options(steps=1))
"""
    assert subprocess.run([sys.executable, "-c", code, tmp_path], timeout=HANG_S, check=False).returncode == 7
