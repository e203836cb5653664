"""A node's ask follows its free space on a real ledger, as `dds node set` configures it."""

import random
from dataclasses import replace

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.client.results import PutOptions
from dds.ledger.records import NODES, number_key
from dds.node.asking import AskFollower
from dds.primitives.errors import ConfigError
from dds.storage.homes.home import Home, NodeConfig, load_node_config, private_directory, write_node_config
from dds.storage.homes.keyfile import create_key
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.in_thread import in_thread
from tests.support.network.paid_network import paid_network

CAPACITY = 1 << 40


def test_the_ask_follows_usage_until_a_fixed_price_is_set(tmp_path):
    with in_thread(paid_network(tmp_path, 2)) as (paid, wait):
        home, key = Home.open(tmp_path / "operator"), paid.nodes[0].key
        private_directory(home.node.root)
        config = NodeConfig("node", NETWORK, capacity_bytes=CAPACITY, ledger=paid.desk.home.client_config().ledger)
        write_node_config(home.node.config_file, config)
        create_key(home.node.key_file, key.seed)
        follower = AskFollower(key, home.node, paid.ledger)

        def node_set(*words):
            return run(["--home", str(home.root), "node", "set", *words])

        def entry():
            return paid.desk.replica.find(NODES, number_key(0))

        for words in (["--price-min=9"], ["--price-min=9", "--price-max=8"], ["--price=9", "--price-min=1", "--price-max=9"]):
            assert node_set(*words) == exits.BAD_INPUT
        assert node_set("--price-min", "1000", "--price-max", "3000") == exits.OK
        assert entry().ask_price == 1000
        (tmp_path / "file").write_bytes(random.Random(1).randbytes(50_000))
        wait(paid.put(tmp_path / "file", PutOptions(class_name="custom", k=1, m=1)))
        before, height = entry(), paid.desk.replica.height
        wait(follower.check())
        assert before.promised_bytes and paid.desk.replica.height == height, "too small a change for a transaction"

        write_node_config(home.node.config_file, replace(config, ask_price_min=1100, ask_price_max=1100 + CAPACITY))
        wait(follower.check())
        assert (entry().ask_price, entry().capacity_bytes) == (1100 + before.promised_bytes, CAPACITY)
        assert entry().term_epochs_max == before.term_epochs_max

        assert node_set("--price", "900") == exits.OK
        wait(follower.check())
        assert entry().ask_price == 900


def test_a_range_that_ends_below_its_start_is_refused(tmp_path):
    (tmp_path / "node.toml").write_text('name = "a"\nnetwork = "b"\nask_price_min = 5\n')
    with pytest.raises(ConfigError, match="ask_price_max"):
        load_node_config(tmp_path / "node.toml")
