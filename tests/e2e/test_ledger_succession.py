"""A ledger grows out of one host and replaces another, on real NATS servers and CometBFT validators.

The lab stories `*_succession` and `appointment` do more, with nodes, on separate hosts.
"""

import base64
import json
import re
import struct
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psutil
import pytest

from dds.apps.cli.main import run
from dds.engines import comet_net
from dds.primitives.ids import id_text
from dds.primitives.varint import encode_varint
from dds.runtime.ports import _reserve, free_ports
from dds.runtime.services import ledger_service
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.storage.homes.keyfile import create_key, load_key
from dds.storage.ledger_state.ledger_home import LedgerConfig, create_ledger_home
from tests.support.ledger.village import NETWORK, OPERATORS, village_genesis
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e


def until(what, condition):
    deadline = time.monotonic() + HANG_S
    while not (found := condition()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(1)
    return found


def port_pair():
    while True:
        (port,) = free_ports(1)
        if _reserve(port + 1):
            return port


class Network:
    def __init__(self, root, stack, capsys):
        self._root, self._stack, self._capsys = root, stack, capsys
        founder, port = Home.open(root / "founder"), port_pair()
        files = create_ledger_home(
            founder.root / "ledger", village_genesis(1, int(time.time() * 1000)), LedgerConfig(port=port)
        )
        self.first = f"{id_text(load_key(files.key_file).public)}@127.0.0.1:{port}"
        self.hosts = {self.first: founder}
        self.operator = self.home("operator")
        create_key(self.operator.identity_file, OPERATORS[0].seed)
        self._start(founder)

    def home(self, name):
        home = Home.open(self._root / name)
        write_client_config(home.config_file, ClientConfig(NETWORK, ledger=self.first))
        return home

    def _start(self, home):
        self._stack.callback(ledger_service(home).stop)
        ledger_service(home).start()

    def dds(self, *argv, home=None):
        """The result, or nothing if the command fails."""
        status = run([*argv, "--json", "--home", str((home or self.operator).root)])
        out, self.said = self._capsys.readouterr()
        return {} if status else json.loads(out)

    def candidate(self):
        home = self.home(f"host-{len(self.hosts)}")
        address = self.dds("ledger", "prepare", "--advertise", f"127.0.0.1:{port_pair()}", home=home)["ledger"]
        self.hosts[address] = home
        self._start(home)
        return f"--add={address}"

    def pays(self):
        return self.dds("wallet", "send", id_text(OPERATORS[1].public), "1", "--yes")

    def settled(self, generation):
        def is_settled():
            now = self.dds("ledger", "hosts")
            is_whole = now.get("may_fail") == 1 and all(row["state"] == "ok" for row in now["hosts"])
            return now["hosts"] if is_whole and now["generation"] == generation else None

        return [row["address"] for row in until(f"generation {generation}", is_settled)]


@pytest.mark.parametrize(("engine", "count"), [("nats", 3), ("abci", 4)])
def test_a_ledger_grows_out_of_one_host_and_replaces_a_failed_one(tmp_path, capsys, engine, count):
    if engine == "abci" and comet_net.find_binary() is None:
        pytest.skip("CometBFT is not built: make cometbft")
    with ExitStack() as stack:
        network = Network(tmp_path, stack, capsys)
        assert network.pays()
        assert network.dds("ledger", "propose", "--engine", engine, *(network.candidate() for _ in range(count - 1))), (
            network.said
        )
        hosts = network.settled(1)
        assert len(hosts) == count and until("a payment", network.pays)

        fill_disk_briefly(network, hosts[-1])
        network.settled(1)

        failed = next(each for each in hosts if each != network.first)
        if engine == "abci":
            sign_twice(network.hosts[failed].root / "ledger")
            until(
                "the expulsion",
                lambda: (
                    network.pays() and "expelled" in [row["state"] for row in network.dds("ledger", "hosts").get("hosts", ())]
                ),
            )
        ledger_service(network.hosts[failed]).stop()
        if engine == "nats":  # the others then know the failed server only by its peer ID
            others = [ledger_service(network.hosts[each]) for each in hosts if each != failed]
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda service: service.stop(), others))
                list(pool.map(lambda service: service.start(), others))
        new = network.candidate()
        assert until("a proposal", lambda: network.dds("ledger", "propose", new, "--remove", failed))
        assert failed not in network.settled(2)

        absent = network.home("absent")
        assert network.dds("ledger", "hosts", home=absent)["generation"] == 2
        ledger_service(network.hosts[network.first]).stop()  # the new host is now needed for a quorum
        assert until("a payment", network.pays) and network.dds("ledger", "verify", home=absent)["holds"], network.said


def fill_disk_briefly(network, host):
    """A file size limit stands in for a full disk, until the engine's program is restarted. Only Linux can set it."""
    if sys.platform == "linux":
        daemon = psutil.Process(json.loads((network.hosts[host].root / "ledger/state.json").read_text())["pid"])
        (program,) = [each for each in daemon.children() if each.name().startswith(("nats", "comet"))]
        program.rlimit(psutil.RLIMIT_FSIZE, (0, 0))
        until("the restart", lambda: network.pays() and not program.is_running())


def sign_twice(root):
    """Have this host's key vote for two blocks at its last height, and show both votes to its CometBFT node."""
    (config,), key = root.glob("cometbft*/config/config.toml"), load_key(root / "ledger.key")
    rpc = re.search(r'laddr = "tcp://(127.0.0.1:\d+)"', config.read_text())[1]

    def ask(method, **params):
        body = json.dumps({"jsonrpc": "2.0", "id": 0, "method": method, "params": params}).encode()
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{rpc}", body, HANG_S) as answer:
            found = json.load(answer)
        assert "result" in found, found
        return found["result"]

    def field(number, raw):
        return bytes([number << 3 | 2]) + encode_varint(len(raw)) + raw

    header = ask("block")["block"]["header"]

    def vote(block):
        block_id = field(1, block) + field(2, b"\x08\x01" + field(2, block))
        canonical = b"\x08\x01\x11" + struct.pack("<q", int(header["height"])) + field(4, block_id) + field(5, b"\x08\x01")
        canonical += field(6, header["chain_id"].encode())
        return {
            "type": 1,
            "height": header["height"],
            "round": 0,
            "block_id": {"hash": block.hex(), "parts": {"total": 1, "hash": block.hex()}},
            "timestamp": "1970-01-01T00:00:01Z",
            "validator_address": comet_net.peer_id(key.public),
            "validator_index": 0,
            "signature": base64.b64encode(key.sign(encode_varint(len(canonical)) + canonical)).decode(),
        }

    votes = {"vote_a": vote(b"a" * 32), "vote_b": vote(b"b" * 32), "TotalVotingPower": "40", "ValidatorPower": "10"}
    ask(
        "broadcast_evidence",
        evidence={"type": "tendermint/DuplicateVoteEvidence", "value": {**votes, "Timestamp": header["time"]}},
    )
