"""A paid network from before release 0.4 is upgraded by the changelog's steps, and loses nothing.

One node and one client are upgraded too early, and the others late.
"""

from __future__ import annotations

import re

from lab import upgrading
from lab.checks import expect, read_back, store
from lab.network import Host, Lab, Link, wait_for
from lab.upgrading import ON_ALL_FOUR

RELEASE = "b24e41f2"
LATE_EPOCHS = 4


def run(lab: Lab, release: str = RELEASE) -> None:
    bank, *nodes = (lab.host(name) for name in ("bank", "node0", "node1", "node2", "node3"))
    old, new, reader = (lab.host(name, Link()) for name in ("old", "new", "reader"))
    upgrading.install_release(lab, release)
    running = upgrading.found_network(bank, nodes, [old, new, reader])
    stored = upgrading.swap(old, new)
    upgrading.wait_for_audits(nodes)
    before = {host: (_balance(host), _dates(host), _events(host)) for host in (old, new)}
    shares = {host: _fragments(host) for host in nodes}
    lab.say(f"a network of {release} stores and audits")

    upgrading.install_present(new, reader)
    with upgrading.reading(lab, reader, stored):
        upgrading.restart_upgraded(running, nodes[0], "node")
        upgrading.wait_for_one_network(nodes)
        _expect_refusal(new, "has not converted")
        read_back(new, *stored)
        lab.say("before the host is upgraded, an upgraded client reads, and is told why it cannot pay")

        upgrading.restart_upgraded(running, bank, "ledger")
        converted = bank.json("ledger", "status")
        _expect_refusal(old, "upgrade dds")
        late = converted["epoch"] + LATE_EPOCHS
        wait_for("some epochs", lambda: bank.json("ledger", "status")["epoch"] >= late, upgrading.SETTLE_S)
        expect(all(_fragments(host) == shares[host] for host in nodes), "old nodes to delete nothing")
        lab.say("the ledger is converted; old programs ask for an upgrade, and old nodes keep their shares")

        for host in nodes[1:]:
            upgrading.restart_upgraded(running, host, "node")
            upgrading.wait_for_one_network(nodes)
        upgrading.wait_for_audits(nodes)
        upgrading.expect_copies(nodes, bank)
        lab.say("all nodes pass their audits, and replay the converted ledger")

    upgrading.install_present(old)
    for host, (balance, dates, events) in before.items():
        now = _dates(host)
        expect(_balance(host) == balance, f"{host.name} to keep its balance")
        expect(all(now[content] >= date for content, date in dates.items()), f"{host.name} to keep its dates")
        expect(_events(host)[: len(events)] == events, f"'dds explain' to show the earlier events of {host.name}")
    expect(all(_fragments(host) == shares[host] for host in nodes), "every node to keep its shares")
    stored += [*upgrading.swap(old, new), store(old, *ON_ALL_FOUR)]
    old.dds("rm", stored[0].content, "--yes")
    old.dds("restore", stored[0].content, "--yes")
    for client in (old, new):
        read_back(client, *stored)
    upgrading.expect_healthy(nodes[0], old, new)
    began = bank.json("ledger", "verify", "--all")["from_height"]
    expect(began == converted["first_height"] - 1, "the ledger to verify from its conversion")
    expect((bank.home / f"ledger/ledger-before-conversion-{began - 1}.sqlite").exists(), "the host to keep a copy")
    lab.say(f"balances, dates and events are kept, and both clients read all {len(stored)} objects")


def _expect_refusal(host: Host, words: str) -> None:
    (host.directory / "refused").write_text("not to be stored")
    done = host.run("dds", "put", "refused", "--yes", *ON_ALL_FOUR, check=False)
    expect(done.returncode and words in done.stderr, f"a put to fail with {words!r}, not with: {done.stderr}")


def _balance(host: Host) -> int:
    return int(host.json("wallet", "show")["total"])


def _dates(host: Host) -> dict[str, int]:
    return {row["content"]: row["paid_until_ms"] for row in host.json("list")["contents"]}


def _events(host: Host) -> list[int]:
    return [each["seq"] for each in host.json("explain", "identity", "--limit", 1000)["events"]]


def _fragments(host: Host) -> int:
    metrics = host.run("curl", "-skf", "https://127.0.0.1:4001/metrics").stdout
    (count,) = re.findall(r'^dds_store_fragments\{state="committed"\} ([1-9]\d*)', metrics, re.MULTILINE)
    return int(count)
