"""The guides, typed in as they stand: one story on a network of four nodes with production parameters.

Each machine is a directory, and its address a port on loopback. No epoch of an hour ends in it, so the fourth node joins
after the puts: shares move only from the next epoch on. test_node_leaving.py and test_node_healing.py cover that.
"""

import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from dds.primitives.money import TOKEN
from dds.runtime.ports import free_ports
from dds.storage.homes.home import load_node_config
from dds.storage.node_state.head_file import HeadFile
from tests.e2e.devnet_cli import wait_until
from tests.e2e.test_way_out import written
from tests.e2e.typist import ANSWERS, Machine, Page
from tests.support.pages import GUIDES

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

KEY_BACKUP = "dds-keys-village.age"
NO_WORKING_KEY = {rb"Use a working key\?.*\]: ": b"n\n"} | ANSWERS  # its heads would be shares that the fourth node cannot move
EVERYWHERE = {
    "dds service install": "dds service install --user",  # root's units would go to /etc
    "1TiB": "11GiB",
}
# A node's doctor also judges this machine's free disk and speed, so there a failed check (status 1) is accepted.
TOLERANT = 'tolerant() { "$@" || [ $? = 1 ]; }'


class Village:
    def __init__(self, root: Path, cleanup: ExitStack) -> None:
        self._root, self._cleanup = root, cleanup
        self.pages = {path.stem: Page(path) for path in GUIDES.glob("*.md")}
        del self.pages["build-an-app"]  # `make clients` follows it
        del self.pages["write-a-blog"]  # test_blog_guide.py this one
        del self.pages["host-a-site"]  # and test_generated_sites.py this one

    def machine(self, name: str, **words: str) -> Machine:
        (port,) = free_ports(1)
        addresses = {f"{host}.example.org": f"127.0.0.1:{port}" for host in ("a", "b", "node")}
        addresses["node --region south"] = f"node --region south --advertise 127.0.0.1:{port}"  # stays on loopback
        made = Machine(self._root / name, EVERYWHERE | addresses | words)
        self._cleanup.callback(made.dds.attempt, "service", "stop")
        return made


@pytest.fixture
def village(tmp_path: Path) -> Iterator[Village]:
    with ExitStack() as cleanup:
        yield Village(tmp_path, cleanup)


def test_every_command_of_the_guides_does_what_they_say(village: Village) -> None:
    founder, node, others = found_a_network(village)
    laptop = publish(village, founder)
    back_up_a_folder(village, others[1])
    store_through_s3(village, others[0])
    run_a_node(village, node, laptop)
    troubleshoot(village, node, laptop)
    laptop = recover_content_and_home(village, laptop)
    get_everything_out(village, laptop, [founder, *others])
    node = recover_the_node(village, node)
    assert "may be off until" in village.pages["run-a-node"].follow(node, "Go away for a while")
    leave(village, node)
    recover_the_ledger(village, founder, laptop, others)
    lose_the_laptop(village, laptop)
    assert {name: page.left for name, page in village.pages.items() if page.left} == {}


def invitations(shown: str) -> list[str]:
    return re.findall(r"\bdds1\w+", shown)


def listed(machine: Machine) -> dict[str, dict]:
    return {row["content"]: row for row in machine.dds.json("list")["contents"]}


def last_height_seen(node: Machine) -> int:
    """A node notices a rollback only if it has seen a block that is lost."""
    head = HeadFile(node.dds.home / "node").read().head
    return 0 if head is None else head.height


def hand_over(name: str, source: Machine, target: Machine) -> None:
    shutil.copy(source.directory / name, target.directory)


def found_a_network(village: Village) -> tuple[Machine, Machine, list[Machine]]:
    page, founder = village.pages["found-a-network"], village.machine("founder")
    founder.words["network create village"] = f"network create village --ledger-port {free_ports(1)[0]}"
    page.follow(founder, "Create the network", "Give readers a link")
    gifts = invitations(page.step(founder, "Add nodes"))
    second, third, fourth = (village.machine(f"node-{number}", INVITATION=gift) for number, gift in enumerate(gifts, 2))
    fourth.answers = NO_WORKING_KEY
    for each in (second, fourth):
        each.type(TOLERANT)
        each.words["dds doctor"] = "tolerant dds doctor"
    join = next(block for block in page.left if block.heading == "Add nodes")
    page.step(second, "Add nodes")
    third.type(join.script)
    assert "now has working key main" in page.step(founder, "Add nodes")
    assert "Hello, village" in page.follow(second, "Check the network")
    second.dds.json_when(lambda told: [row["state"] for row in told["nodes"]] == ["running"] * 3, "top")
    return founder, fourth, [second, third]


def publish(village: Village, founder: Machine) -> Machine:
    founding, page = village.pages["found-a-network"], village.pages["publish"]
    _, gift = invitations(founding.step(founder, "Invite publishers and readers"))
    laptop = village.machine("laptop", INVITATION=gift)
    laptop.words["topup standard"] = "topup small-1-2"  # as the guide says for small networks
    page.follow(laptop, "Connect to a network")
    founder.words["ACCOUNT"] = laptop.dds.json("wallet", "show")["account_checked"]
    founding.follow(founder, "Manage tokens")
    assert 58.9 * TOKEN < laptop.dds.json("wallet", "show")["balance"] <= 59 * TOKEN  # the root keeps a tenth of the gift

    headings = [block.heading for block in page.left]
    shown = page.follow(laptop, *headings[: headings.index("Take a post back")])
    assert "went offline" in page.step(laptop, "Take a post back")
    shown += page.follow(laptop, *headings[headings.index("Store a directory") : headings.index("Publish a new version") + 1])
    assert {laptop.variables["ID"], laptop.variables["NEW"]} <= listed(laptop).keys(), "no block of the guide removes a version"
    laptop.type("dds get $NEW -o second-copy; diff -r site second-copy; dds rm $ID")  # by hand, as the guide says
    shown += page.follow(laptop)
    assert "First post\n" in shown and "<h1>" in shown and "My site" not in shown
    assert (laptop.directory / "copy/index.html").read_text() == "<h1>My site</h1>\n"
    assert (laptop.directory / "album-copy/note.txt").read_text() == "For friends only\n"
    assert "the catalog is synchronized" in shown and "link for readers: https://example.net/ipns/k51" in shown
    assert laptop.variables["NEW"] in listed(laptop) and laptop.variables["ID"] not in listed(laptop)
    laptop.words["CONTENTID"] = laptop.variables["NEW"]
    return laptop


def back_up_a_folder(village: Village, machine: Machine) -> None:
    page, photos = village.pages["back-up-a-folder"], machine.directory / "photos"
    assert "keeps 1 version" in page.follow(machine, "Make the first backup")
    good = written(photos)
    machine.use_timers()
    assert page.follow(machine, "Run it every night").count("every day at 04:") == 2
    assert len(machine.type("dds backup photos --max-cost 1 --quiet").split()) == 1, "a good night prints only the ContentID"
    assert "100 % of its files were rewritten" in page.follow(machine, "After a bad night")
    assert written(photos) == good
    shown = page.follow(machine, "Get a file back")
    assert written(photos) == good and "warning" not in shown
    (link,) = set(re.findall(r"\bbaf\w+#\w+", page.follow(machine, "Share one photo")))
    assert machine.dds.text("get", link, "-o", "-") == "the city"
    machine.dds.run("backup", photos, "--yes")
    new = village.machine("photo-laptop")
    hand_over(KEY_BACKUP, machine, new)
    assert "no longer scheduled" in page.follow(machine, "Stop the schedule")
    new.use_timers()
    assert "continued the history of photos" in page.follow(new)
    assert written(new.directory / "photos") == good


def store_through_s3(village: Village, machine: Machine) -> None:
    page = village.pages["s3"]
    (start,) = (block for block in page.left if block.script.strip() == "dds s3 run")  # it needs a terminal of its own
    missing = [program for program in ("rclone", "restic") if not shutil.which(program)]
    page.left = [block for block in page.left if block is not start and block.heading not in missing]
    inherited = {name: value for name, value in machine.variables.items() if not name.startswith(("AWS_", "RCLONE_"))}
    machine.variables = inherited | {"AWS_EC2_METADATA_DISABLED": "true", "no_proxy": "*"}
    assert "now has working key main" in page.follow(machine, "Use a working key")
    with machine.dds.start("s3", "run", "--port", 0) as server:
        try:
            printed = dict(server.stdout.readline().decode().strip().split("=") for _ in range(4))
            machine.words["localhost:8090"] = printed["AWS_ENDPOINT_URL"].removeprefix("http://")
            shown = page.follow(machine, "Start the server", "Give each program its own key", "PeerTube")
            assert {name: machine.variables[name] for name in printed} == printed and "revoked reports" in shown
            if "rclone" in missing:
                page.left.clear()  # the rest uses what it stores
                return
            (address,) = set(re.findall(r"/ipns/\w+", page.follow(machine)))
        finally:
            server.terminate()
    assert "From a bucket" in machine.dds.text("get", f"{address}/index.html", "-o", "-")
    assert missing or (machine.directory / "restored/pages/index.html").exists()


def run_a_node(village: Village, node: Machine, laptop: Machine) -> None:
    page = village.pages["run-a-node"]
    page.follow(node, "Join", "Check that it works", "Start it at boot", "Look closer", "See what it earns")
    assert len(list(node.directory.glob(".config/systemd/user/dds-village-*.service"))) == 1
    page.follow(node, "Change its settings")
    assert node.dds.json("node", "status")["health"]["free_bytes"] > 10 << 30
    node.words["CONTENTID"] = laptop.variables["ID"]
    assert laptop.variables["ID"] in page.follow(node, "Block content")


def troubleshoot(village: Village, node: Machine, laptop: Machine) -> None:
    page = village.pages["troubleshoot"]
    page.follow(laptop, "Start with `dds status`", "Run `dds doctor`", "A put fails")
    page.follow(node)


def recover_content_and_home(village: Village, laptop: Machine) -> Machine:
    page = village.pages["recover"]
    page.follow(laptop, "Content is at risk or lost")
    assert laptop.words["CONTENTID"] in page.follow(laptop, "Content has expired")  # the same ContentID again
    account = laptop.dds.json("wallet", "show")["account"]
    laptop.dds.run("daemon", "stop")
    before = listed(laptop)
    new = village.machine("new-laptop", **laptop.words)
    hand_over(KEY_BACKUP, laptop, new)
    assert laptop.variables["LINK"] in page.follow(new, "Your home is lost")
    assert new.dds.json("wallet", "show")["account"] == account
    assert listed(new).keys() == before.keys() and new.words["CONTENTID"] in before
    return new


def get_everything_out(village: Village, laptop: Machine, nodes: list[Machine]) -> None:
    laptop.words |= {f"NODE{number}": str(each.dds.home / "node") for number, each in enumerate(nodes, 1)}
    village.pages["recover"].follow(laptop, "Get everything out")
    everything = written(laptop.directory / "everything")
    assert everything == written(laptop.directory / "rescued")
    assert {path.partition("/")[0] for path in everything} >= {"objects", "sites"}


def lose_the_laptop(village: Village, laptop: Machine) -> None:
    page = village.pages["recover"]
    before = {content for content, row in listed(laptop).items() if not row["room"]}
    new = village.machine("third-laptop")
    hand_over(KEY_BACKUP, laptop, new)
    page.step(new, "My laptop is gone")
    assert listed(new).keys() >= before
    assert laptop.dds.attempt("renew", "--all", "--yes") != 0


def recover_the_node(village: Village, node: Machine) -> Machine:
    page = village.pages["recover"]
    page.step(node, "A node's disk failed")
    shutil.rmtree(node.dds.home / "node" / "store")
    page.step(node, "A node's disk failed")
    before = node.dds.json("node", "status")
    node.dds.run("service", "stop")
    new = village.machine("new-node", INVITATION=node.words["INVITATION"])
    new.answers = node.answers
    hand_over(KEY_BACKUP, node, new)
    page.follow(new, "A node's machine is lost")
    after = new.dds.json("node", "status")
    assert (after["state"], after["id"], after["paid"]["number"]) == ("running", before["id"], before["paid"]["number"])
    assert load_node_config(new.dds.home / "node/node.toml").capacity_bytes == 11 << 30, "as on the ledger"
    return new


def recover_the_ledger(village: Village, founder: Machine, laptop: Machine, nodes: list[Machine]) -> None:
    page, checkpoints = village.pages["recover"], founder.dds.home / "ledger" / "checkpoints"
    founder.dds.run("service", "stop")
    shutil.rmtree(checkpoints)  # so that the host takes one now, and not in three hours
    founder.dds.run("service", "start")
    wait_until(lambda: laptop.dds.attempt("ledger", "checkpoint", laptop.directory / "ledger.backup") == 0)
    village.pages["found-a-network"].follow(laptop, "Back up the ledger", "Grow")
    hand_over("ledger.backup", laptop, founder)
    backed_up = laptop.dds.json("ledger", "status")["height"]
    laptop.type("date > later.txt; LATER=$(dds put --segment later.txt)")
    later = laptop.variables["LATER"]
    wait_until(lambda: all(last_height_seen(each) > backed_up for each in (founder, *nodes)))

    page.follow(founder, "Restore the ledger")
    assert listed(laptop)[later]["term"] == "unregistered"
    for each in nodes:  # they would notice within five minutes
        each.dds.run("service", "stop")
        each.dds.run("service", "start")
    wait_until(lambda: laptop.dds.attempt("recover", "--yes") == 0)
    page.follow(laptop, "Register lost content again")
    assert listed(laptop)[later]["term"] == "paid"
    page.follow(founder, "Clear the nodes' alarms")
    assert founder.dds.json("node", "rollback")["rollback"] is None


def leave(village: Village, node: Machine) -> None:
    node.words["NODE"] = str(node.dds.json("node", "status")["paid"]["number"])
    village.pages["run-a-node"].follow(node, "Leave the network")
    node.dds.run("service", "stop")
    assert node.dds.json("wallet", "show")["balance"] == 100 * TOKEN  # the gift, less the bond that is free in three weeks
