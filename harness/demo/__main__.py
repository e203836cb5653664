"""The demonstration: `make demo [DIR=path]`, or `python -m harness.demo [--dir PATH]`.

28 node processes of 14 operators store a real directory and are paid for it. One of them serves corrupt data, and is
identified. Then six holders are killed, and a reader fetches every byte from those that are left; one of the six comes back
with an empty disk, and is not paid. The network repairs itself, six others are killed, and every byte is fetched again.
Everything shown is measured here and now, and every claim is checked: the exit code is 0 only if all of them hold. Whatever
happens, Ctrl-C and SIGKILL included, what was started is taken down.

Without DIR the input is the source tree of this Python's own standard library, without its tests, site-packages and caches.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
import shutil
import signal
import sys
import sysconfig
import tempfile
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from dds.apps.cli.common import exits
from dds.apps.cli.common.session import show_log
from dds.client.discovery.resolver import Resolver
from dds.client.results import ContentStat, PutOptions
from dds.client.session import ClientSession
from dds.devnet.devnet import HOSTILE_DAEMON, Devnet
from dds.devnet.guard import guard
from dds.devnet.shape import Shape
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.units import human_bytes
from dds.runtime.signals import end_like_ctrl_c
from dds.storage.homes.home import Home, write_client_config
from harness.demo.files import checked, compare, copy_standard_library, largest_file
from harness.demo.ledger import audit_the_ledger, come_back_empty, epoch_ms, show_offer, show_payment, watch_pay
from harness.demo.repair import fetch_everything, kill_six, kill_six_others, watch_healing
from harness.demo.site import publish_site, read_site
from harness.demo.stage import PATIENCE_S, ClaimFailed, Scene, Stage, claim, with_client

RANGE_BYTES: Final = 100
NODES: Final = 28
OPERATORS: Final = 14  # each with one witness
NEXT_READER_S: Final = 1.0  # pause after a reader that did not contact the liar


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="make demo",
        description="Store a directory, kill six nodes, watch the network repair it, kill six more, and read every byte back.",
    )
    parser.add_argument("--dir", type=Path, help="what to store [default: this Python's standard library]")
    arguments = parser.parse_args(argv)
    end_like_ctrl_c()  # so that it cleans up
    show_log(verbose=False)
    stage = Stage()
    try:
        with tempfile.TemporaryDirectory(prefix="dds-demo-") as work, guard(Path(work) / "creator", Path(work)):
            play(stage, Path(work), arguments.dir)
    except KeyboardInterrupt:
        stage.bad("interrupted; all processes were stopped")
        return exits.INTERRUPTED
    except ClaimFailed as error:
        stage.bad(str(error))
        return exits.FAILED
    except DDSError as error:
        if exits.is_debugging():
            raise
        return exits.tell_error(error, as_json=False)
    stage.good(f"all checks passed in {stage.seconds():.0f} s")
    return exits.OK


def play(stage: Stage, work: Path, directory: Path | None) -> None:
    """The whole demonstration, in `work`.

    Raises:
        ClaimFailed, DDSError: after everything was taken down.
    """
    source = checked(directory) if directory else copy_standard_library(work / "input")
    creator, reader = Home.open(work / "creator"), Home.open(work / "reader")
    title = str(source) if directory else f"the standard library of this Python ({sysconfig.get_path('stdlib')})"
    scene = Scene(stage, Devnet(creator), creator, reader, source, title, work)
    try:
        start_network(scene)
        stat = store(scene)
        address = publish_site(scene)
        liar = catch_liar(scene, stat)
        lost, lost_at_s = kill_six(scene, stat, liar), time.monotonic()
        fetch_everything(scene, stat.content, "Fetch everything from the remaining nodes")
        fetch_range(scene, stat.content)
        read_site(scene, address)
        emptied = come_back_empty(scene, random.SystemRandom().choice(lost))
        watch_healing(scene, stat, lost, lost_at_s)
        watch_pay(scene, emptied)
        kill_six_others(scene, stat, lost)
        fetch_everything(scene, stat.content, "Fetch everything again")
        audit_the_ledger(scene)
    finally:
        take_down(scene)


def start_network(scene: Scene) -> None:
    scene.stage.step(f"A network of {NODES} node processes on this machine")
    started = time.monotonic()
    rows = scene.devnet.up(Shape(nodes=NODES, operators=OPERATORS, epoch_ms=epoch_ms()))
    write_client_config(scene.reader.config_file, scene.creator.client_config())
    regions, operators = {row.region for row in rows}, {row.operator for row in rows}
    scene.stage.fact("up", f"{len(rows)} nodes, {len(operators)} operators, {len(regions)} regions")
    witnesses = sum("witness" in row.roles for row in rows)
    scene.stage.fact("ledger", f"one sequencer, {witnesses} witnesses, epochs of {epoch_ms() / 1000:.0f} s")
    scene.stage.fact("time", f"{time.monotonic() - started:.1f} s")


def store(scene: Scene) -> ContentStat:
    scene.stage.step(f"Store {scene.title}")
    stage = scene.stage
    put = with_client(
        scene.creator,
        lambda client: client.put(scene.source, PutOptions("standard"), confirm=lambda offer: show_offer(scene, offer)),
    )
    stage.fact("ContentID", "", loud=cid_text(put.content))
    stage.fact("input", f"{put.files:,} files, {human_bytes(put.content_bytes)}")
    stage.fact("time", f"{put.seconds:.1f} s, every fragment with a durable receipt")
    stage.fact("on nodes", f"{human_bytes(put.encoded_bytes)}, {put.encoded_bytes / max(1, put.content_bytes):.2f} x the input")
    expansion = put.encoded_bytes / max(1, put.stored_bytes)
    stat = with_client(scene.reader, lambda client: client.stat(put.content))
    safe = ", ".join(sorted({f"any {each.k} of {each.n} fragments rebuild it" for each in stat.segments}))
    stage.fact("expansion", f"{expansion:.2f} x the deduplicated, compressed size, {safe}")
    stage.fact("deduplication", f"saved {human_bytes(max(0, put.dag_bytes - put.unique_bytes))}")
    stage.fact("compression", f"saved {human_bytes(max(0, put.unique_bytes - put.stored_bytes))}")
    stage.fact("spread", f"{put.segments} segments on {put.nodes} nodes, {put.operators} operators, {put.regions} regions")
    for note in put.notes:
        stage.fact("note", note)
    show_payment(scene, put.payment)
    return stat


def fetch_range(scene: Scene, content: CID) -> None:
    path = largest_file(scene.source)
    size = path.stat().st_size
    scene.stage.step(f"Fetch {RANGE_BYTES} bytes from the middle of one file")
    start = max(0, size // 2 - RANGE_BYTES // 2)
    inner = "" if path == scene.source else path.relative_to(scene.source).as_posix()
    out = scene.work / "range"
    window = (start, min(size, start + RANGE_BYTES))
    got = with_client(scene.reader, lambda client: client.get(content, out, path=inner, byte_range=window))
    with path.open("rb") as file:
        file.seek(start)
        claim(out.read_bytes() == file.read(RANGE_BYTES), "the range differs from the file's bytes")
    scene.stage.fact("file", f"{inner or path.name}, {human_bytes(size)}, bytes {window[0]} to {window[1] - 1}")
    scene.stage.good(f"identical; {human_bytes(got.moved_bytes)} moved, in {got.seconds:.2f} s")


def catch_liar(scene: Scene, stat: ContentStat) -> str:
    """Make one holder serve corrupt data, and have a new reader fetch the content despite it.

    Returns:
        its name.
    """
    scene.stage.step("One holder serves corrupt data; a new reader fetches everything")
    liar = busiest_data_holder(scene, stat)
    scene.devnet.kill([liar])
    scene.devnet.start([liar], module=HOSTILE_DAEMON)
    scene.stage.fact("liar", f"{liar} now serves altered bytes, with its own key and address")
    is_copied = all(segment.k == 1 for segment in stat.segments)  # every holder has a full copy, so the liar might not be asked
    deadline = time.monotonic() + PATIENCE_S
    for number in itertools.count():  # a reader skips a slow node, such as one that has just started
        target = scene.new_folder()
        got = with_client(scene.stranger(number), partial(ClientSession.get, content=stat.content, out=target))
        count = compare(scene.source, target)
        if got.culprits or is_copied or time.monotonic() > deadline:
            break
        if target.is_dir():
            shutil.rmtree(target)
        else:
            target.unlink()
        time.sleep(NEXT_READER_S)
    names = {member.id: member.name for member in scene.devnet.members()}
    caught = {id_text(culprit.node): culprit.reason for culprit in got.culprits}
    for node, reason in caught.items():
        scene.stage.fact("caught", f" ({node[:12]}...): {reason}", loud=names.get(node, "a stranger"))
    named = sorted(names.get(node, node) for node in caught)
    claim(named == [liar] or (is_copied and not named), f"{liar} lied, but {', '.join(named) or 'nobody'} was named")
    scene.stage.fact("time", f"{got.seconds:.1f} s, {human_bytes(got.moved_bytes)} moved")
    told = (
        "the lying node was identified, and no other node was blamed"
        if named
        else "the reader did not contact the lying node: every holder has a full copy"
    )
    scene.stage.good(f"{told}; {count:,} files compared byte by byte: all identical")
    return liar


def busiest_data_holder(scene: Scene, stat: ContentStat) -> str:
    """Find the node that readers fetch most from: it holds data fragments of the largest segments.

    The manifest must name it. Readers decode around a holder that the put replaced, without looking for the replacement.
    """
    named = with_client(scene.reader, partial(named_holders, content=stat.content))
    load: dict[str, int] = {}
    for segment in stat.segments:
        for holder in segment.holders:
            if holder.index < segment.k:
                is_asked = named.get((segment.segment, holder.index), holder.node) == holder.node
                load[id_text(holder.node)] = load.get(id_text(holder.node), 0) + segment.stripes * is_asked
    names = {member.id: member.name for member in scene.devnet.members()}
    return names[max(load, key=lambda node: load[node])]


async def named_holders(client: ClientSession, content: CID) -> dict[tuple[SegmentID, int], NodeID]:
    """Return the holders by segment and fragment index, as the root of the manifest lists them."""
    with contextlib.closing(Resolver(client.network)) as resolver:
        async with contextlib.aclosing(resolver.manifests(content)) as manifests:
            manifest = (await anext(manifests)).manifest
    rows = (*manifest.body.segments, *manifest.meta.segments)
    return {(row.segment_id, index): node for row in rows for index, node in enumerate(row.holders)}


def take_down(scene: Scene) -> None:
    scene.stage.step("Stop the network")
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # an impatient second Ctrl-C must not leave processes behind
    stopped = scene.devnet.down(purge=True)
    scene.stage.good(f"{stopped} nodes stopped, none left; temporary files removed")


if __name__ == "__main__":
    with contextlib.suppress(BrokenPipeError):
        sys.exit(main())
