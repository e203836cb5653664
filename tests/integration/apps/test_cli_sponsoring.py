"""Names in `dds sponsor`, `endow` and `get`, and the reminders of money that is set aside."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.primitives.money import TOKEN
from dds.storage.homes.home import Home
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import paid_network


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Home]:
    """On a paid network that runs in another thread: commands need the main one."""
    made, is_over = Future[Home](), Event()

    async def serve() -> None:
        async with paid_network(tmp_path, 4) as paid:
            made.set_result(home_of(tmp_path / "writer", paid.nodes, CREATOR, paid.desk.home.client_config().ledger))
            await asyncio.to_thread(is_over.wait)

    with ThreadPoolExecutor(1) as pool:
        serving = pool.submit(asyncio.run, serve())
        serving.add_done_callback(lambda done: made.done() or made.set_exception(done.exception()))
        try:
            yield made.result()
        finally:
            is_over.set()
        serving.result()


def test_names_are_understood_and_money_set_aside_stays_in_sight(
    home: Home, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = tmp_path / "page.md"

    def dds(*argv: str, code: int = exits.OK) -> tuple[str, str]:
        assert run(["--home", str(home.root), *argv]) == code, capsys.readouterr()
        out, err = capsys.readouterr()
        return out, " ".join(err.split())

    page.write_text("first")
    site = json.loads((dds("publish", str(page), "--name", "blog", "--keep", "1", "-y", "--json"))[0])
    for name in ("blog", site["address"]):
        assert f"current version, {site['content']}" in (dds("sponsor", name, "1", "-y"))[1]
    page.write_text("second")
    _, said = dds("publish", str(page), "--name", "blog", "-y")
    assert "but not of this one" in said and f"dds sponsor {site['content']} --stop" in said

    page.write_text("third")
    content = json.loads((dds("put", str(page), "-y", "--json"))[0])["content"]
    assert dds("ls", "page.md")[0] == dds("ls", content)[0]
    assert dds("ls", "blog")[0] == dds("ls", "site/blog/")[0] == dds("ls", site["address"])[0]
    for term in ("2y", "30d"):
        (draft := page.with_name("draft")).write_text(term)
        assert ("is prepaid only to" in dds("put", str(draft), "--term", term, "-y")[1]) == (term == "30d")
    assert json.loads((dds("endow", "page.md", "1", "-y", "--json"))[0])["content"] == content
    assert "tier auto --off" in (dds("tier", "auto", "--budget", "1", "-y"))[1]
    assert "is off" not in (dds("tier", "status"))[0]
    dds("sponsor", "page.md", "1", "-y")
    assert f"dds sponsor {content} --stop" in (dds("rm", "page.md", "-y"))[1]

    shown = json.loads((dds("wallet", "show", "--json"))[0])
    assert shown["tiering_budget"] == TOKEN
    left = {each["content"]: round(each["left"] / TOKEN) for each in shown["sponsorships"]}  # holders get equal shares
    assert left == {site["content"]: 2, content: 1}


def test_an_object_that_another_home_has_just_removed_needs_a_restore(home, tmp_path, capsys):
    def dds(root, *argv):
        assert run(["--home", str(root), *argv]) == exits.OK, capsys.readouterr()
        return capsys.readouterr().out.strip()

    other = shutil.copytree(home.root, tmp_path / "other")
    (page := tmp_path / "page").write_text("text")
    content = dds(home.root, "put", str(page), "-y")
    for root in (home.root, other):
        dds(root, "catalog", "sync")
    dds(other, "rm", content, "-y")
    assert run(["--home", str(home.root), "renew", content, "-y"]) != exits.OK
    assert f"dds restore {content}" in capsys.readouterr().err
    dds(home.root, "restore", content, "-y")
    assert content in dds(other, "list", "--json")
