"""What the README tells a newcomer to type does what it says."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from dds.devnet.guard import guard
from dds.runtime.ports import free_ports
from tests.e2e.typist import ANY_QUESTION, NOTED, Machine, Page
from tests.support.pages import REPOSITORY, shell_blocks

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_the_readmes_commands_store_read_and_renew(tmp_path: Path) -> None:
    with guard(tmp_path / "net"):
        shown = Page(REPOSITORY / "README.md").follow(Machine(tmp_path))
        assert (tmp_path / "copy" / "index.html").read_text() == "Hello\n"
        assert "4 nodes" in shown  # of the region that failed
        assert "site: stored until" in shown
        assert not (tmp_path / "net" / "devnet" / "nodes").exists()


def test_the_readmes_founder_and_member_need_only_its_commands_and_enter(tmp_path: Path) -> None:
    scripts = [each.script for each in shell_blocks(REPOSITORY / "README.md") if "dds network" in each.script]
    (*founding, joining), publishing = scripts[0].splitlines(), scripts[1]
    enter = {ANY_QUESTION: b"\n"}
    with ExitStack() as cleanup:

        def machine(name: str, invitation: str = "") -> Machine:
            node, ledger = free_ports(2)
            here = f"127.0.0.1:{node} --capacity 10GiB"
            words = {
                "a.example.org": f"{here} --ledger-port {ledger}",
                "INVITATION --node": f"{invitation} --node --advertise {here}",
            }
            made = Machine(tmp_path / name, words | {"INVITATION": invitation})
            cleanup.callback(made.dds.attempt, "service", "stop")
            return made

        founder = machine("founder")
        founder.type(founding[0], enter)
        for number, gift in enumerate(re.findall(r"\bdds1\w+", founder.type(founding[1]))):
            machine(f"friend-{number}", gift).type(joining, enter)
        member = machine("member", founder.dds.text("network", "invite", "--gift", 10, "--yes"))
        member.type("mkdir photos public; echo Beach > photos/beach.txt; echo Hello > public/index.html")
        shown = member.type(publishing, {rb"\[y/N\]:\s*": b"y\n"} | NOTED | enter)
        assert member.dds.text("get", "photos/beach.txt", "-o", "-") == "Beach"
        address = re.search(r"/ipns/k51\w+", shown)[0]
        assert founder.dds.text("get", f"{address}/index.html", "-o", "-") == "Hello"
