"""Ten days after its publisher has gone, content is still deduplicated and its files are found by CID. Needs `libfaketime`."""

from __future__ import annotations

import os
from typing import Final

from lab.checks import Stored, expect, faketime, health, read_back, store
from lab.community import found
from lab.network import Host, Lab, in_parallel, wait_for

FILM_BYTES: Final = 3 << 20
FILES: Final = 5000  # more blocks than one segment has
DAYS: Final = (5, 10)  # a ledger that was stopped for more than a week asks for the date


def run(lab: Lab) -> None:
    faking = faketime()
    community = found(lab, 4)
    ann, bob = community.creator("ann"), community.creator("bob")
    film, notes = store(ann, size_bytes=FILM_BYTES), ann.directory / "notes"
    notes.mkdir()
    for number in range(FILES):
        (notes / str(number)).write_text(f"note {number}")
    ann.dds("put", notes, "--index", "--yes")
    parts = [Stored(ann.dds("cid", notes / name), (notes / name).read_bytes()) for name in ("0", "2500", "999")]
    wait_for("the nodes to list the notes", lambda: all(_finds(bob, each) for each in parts))
    ann.power_off()
    lab.say(f"stored a film and {FILES:,} indexed notes; their publisher is off")

    for days in DAYS:
        in_parallel(Host.power_on, community.nodes)  # kills them; the DHT forgets everything
        for host in (*community.nodes, bob):
            host.env |= faking | {"FAKETIME": f"+{days}d"}
        for host in community.nodes:
            host.dds("service", "start")
        wait_for("the nodes to meet", lambda: all(health(host).get("peers_answering") == 3 for host in community.nodes))
        lab.say(f"day {days}: {bob.run('date').stdout.strip()}")

    wait_for("the nodes to list the notes again", lambda: all(_finds(bob, each) for each in parts))
    read_back(bob, *parts)
    longer = film.data + os.urandom(1000)
    (bob.directory / "longer").write_bytes(longer)
    put = bob.json("put", "longer", "--yes")
    expect(put["reused_from_others_bytes"] == FILM_BYTES, f"the film to be reused: {put}")
    read_back(bob, Stored(put["content"], longer))
    lab.say(f"another publisher reads notes by their own CIDs, and stores a longer film by sending {put['sent_bytes']:,} bytes")


def _finds(host: Host, part: Stored) -> bool:
    return not host.run("dds", "get", part.content, "-o", "-", check=False).returncode
