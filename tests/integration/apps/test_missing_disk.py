"""What `dds doctor` and `dds node status` say about a missing disk."""

from dds import __version__
from dds.apps.cli.admin.doctor_node import _verdict_checks
from dds.apps.cli.nodes.node_lost import check_store_of
from dds.apps.cli.nodes.node_status import _with_remedy
from dds.node.monitor.monitor import _of_disks
from dds.protocol.verdict import Verdict
from dds.storage.homes.home import NodeConfig
from tests.integration.storage.test_store_disks import two_disks
from tests.support.storage.store_kit import open_store


def test_a_missing_disk_gets_one_line(tmp_path):
    files = two_disks(tmp_path)
    (tmp_path / "second").rename(tmp_path / "unmounted")
    with open_store(files.store_dir) as store:
        health = Verdict.of(_of_disks(store)).to_dict() | {"version": __version__}
    line, verdict = *check_store_of(files, NodeConfig("one", "net"), health), *_verdict_checks(health, [])
    assert str(tmp_path / "second") in line.found and "disk-missing" in verdict.found
    assert "mounted? Mount it" in _with_remedy(line.found, line.todo)
