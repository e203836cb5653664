"""Some stories keep their files in memory.

The others need a disk: `doctor`, `node init` and `network join` warn of a home in memory, and the tests of the data path
are to use direct I/O on a real file system.
"""

import pytest

from tests.support.memory_disk import factory_in_memory

IN_MEMORY = (
    *("audits", "devnet_ledgers", "engine_nats", "engines_agree", "home_daemon", "ledger_host", "locations", "node_healing"),
    *("paid_reads", "rooms", "rules_change", "shared_account", "shared_home", "small_posts", "spending_limits"),
    *("stored_homes", "tiering", "upgraded_home"),
)


@pytest.fixture(scope="module")
def tmp_path_factory(tmp_path_factory, request):
    if request.path.stem.removeprefix("test_") in IN_MEMORY:
        yield from factory_in_memory(tmp_path_factory, request)
    else:
        yield tmp_path_factory
