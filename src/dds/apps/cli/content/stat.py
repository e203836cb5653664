"""`dds stat`: how an object is stored (fragments, nodes, sizes, savings), or this home's totals."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.link_scope import tell_scope
from dds.apps.cli.common.links import AT_HELP, typed_name
from dds.apps.cli.common.session import Session, command, command_hint, progress_on, with_client
from dds.apps.cli.content.own_contents import content_and_path
from dds.client import name_uses
from dds.client.named_links import find_name
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError
from dds.primitives.ids import id_text
from dds.primitives.node_names import node_label
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.results import ContentStat, HomeStat, SegmentStat
    from dds.client.session import ClientSession


def register(app: typer.Typer) -> None:
    command(app)(stat)


def stat(
    session: Session,
    content: Annotated[
        str, typer.Argument(metavar="CONTENTID|NAME", help="The object to inspect. Omit it for this home's totals.")
    ] = "",
    measure: Annotated[
        bool, typer.Option("--measure", help="Fetch every index of a large object, instead of showing its manifest's sizes.")
    ] = False,
    at: Annotated[str | None, typer.Option("--at", metavar="TIME", help=AT_HELP)] = None,
) -> None:
    """Show how an object is stored and how safe it is.

    Reports its size on the nodes, live fragments, until when it is stored, and how many more nodes may fail. Without an
    argument, shows the totals for this home. A name stands for its newest version; 'dds list NAME' shows all.
    """
    if not content and at is not None:
        raise InputError("--at needs a name", hint="for example: dds stat photos --at yesterday")
    if not content:
        _home(session)
        return
    content = typed_name(session, content, name_uses.ONE_OBJECT, at)
    root, path = content_and_path(session, content, at)
    if path:
        raise InputError("stat takes a ContentID without a path", hint=f"to list its entries, run: dds ls {cid_text(root)}")

    async def work(client: ClientSession) -> ContentStat:
        return await client.stat(
            root, as_listed=True, address=named.name if (named := find_name(content)) else "", measure=measure
        )

    result = with_client(session, work)
    session.result(result, describe(result, verbose=session.verbose))
    tell_scope(session, root)
    if result.losses_survived >= 0 and any(segment.live < segment.n for segment in result.segments):
        session.say(f"to rebuild the missing fragments, run: {command_hint(f'repair {cid_text(root)}', session)}")
    elif result.is_crowded:
        session.say(
            f"nodes will spread it over more subnets; to do it now, run: {command_hint(f'repair {cid_text(root)}', session)}"
        )


def _home(session: Session) -> None:
    async def work(client: ClientSession) -> HomeStat:
        with progress_on(session) as report:
            return await client.home_stat(report)

    result = with_client(session, work)
    session.result(result, describe_home(result))


def describe_home(result: HomeStat) -> list[str]:
    """Totals, one fact per line."""
    left_out = f", {result.contents - result.counted} not counted" if result.counted < result.contents else ""
    lines = [
        f"objects      {result.counted}{left_out}",
        f"data         {human_bytes(result.logical_bytes)} in blocks, {human_bytes(result.unique_bytes)} of them distinct, "
        f"{human_bytes(result.stored_bytes)} after compression",
        f"saved        {human_bytes(result.dedup_saved_bytes)} by deduplication, "
        f"{human_bytes(result.compression_saved_bytes)} by compression",
        f"on nodes     {human_bytes(result.attributed_bytes)} of fragments in {counted(result.segments, 'segment')}",
    ]
    return lines + _again(result.stored_again_bytes) + [f"finding      {text}" for text in result.findings]


def _again(count: int) -> list[str]:
    return [f"duplicated   {human_bytes(count)} is also stored in a second segment"] if count else []


def describe(result: ContentStat, *, verbose: bool) -> list[str]:
    """Format the report, one fact per line. `verbose` adds the contract and every segment's holders."""
    from dds.client.objects.term import term_text
    from dds.storage.disk.clock import wall_clock_ms

    fragments = sum(segment.n for segment in result.segments)
    live = sum(segment.live for segment in result.segments)
    is_logged, unit = result.class_name == "log", "holders" if result.room else "fragments"
    present = f"{live} copies in the append log" if is_logged else f"{live} of {fragments} {unit}"
    lines = [
        f"content      {cid_text(result.content)}",
        *(_room(result) if result.room else _sizes(result)),
        f"live         {present}, on {counted(result.nodes, 'node')} of "
        f"{counted(result.operators, 'operator')} in {counted(result.regions, 'region')}",
        *(
            ["PARTIAL      some blocks are not stored and cannot be read; put or import the complete content"]
            if result.partial
            else []
        ),
        f"may lose     {_may_lose(result)}",
        *([f"subnets      {_subnets(result)}"] if result.subnets and result.losses_survived >= 0 else []),
        *([] if result.nines is None else [f"durability   {_durability(result, result.nines)}"]),
        *([f"NO ROOM      {result.room_warning}"] if result.room_warning else []),
        *([f"weakest link {printable(result.weakest_link)}"] if result.weakest_link else []),
        *(["health       is that of its publisher's posts.log: see 'dds list' and 'dds repair' there"] if is_logged else []),
        *([f"sealed       {result.sealed}: each node must store a unique copy"] if result.sealed else []),
        *([f"stored until {term}"] if (term := term_text(result, wall_clock_ms())) else []),
        *(
            [f"paid from    contract {result.contracts[0]}; anyone can add funds with 'dds endow' or 'dds contract topup'"]
            if result.contracts and verbose
            else []
        ),
        *(f"finding      {text}" for text in result.findings),
    ]
    for number, segment in enumerate(result.segments if verbose else ()):
        lines += _segment(number, segment)
    return lines


def _durability(result: ContentStat, nines: float) -> str:
    from dds.protocol.nines import nines_text

    if result.unrepairable_segments:
        return f"{nines:.1f} nines a year, if nodes last a year and the network stays too full to repair"
    return nines_text(nines, result.measured_upload_bytes_per_s)


def _room(result: ContentStat) -> list[str]:
    size = "one signed record" if result.room_bytes is None else f"up to {human_bytes(result.room_bytes)} of records"
    return [
        f"kind         {result.room}, class {result.class_name}",
        f"publisher    {id_text(result.publisher)}",
        f"room         {size}",
        f"on nodes     {human_bytes(result.encoded_bytes)} reserved for its copies",
    ]


def _sizes(result: ContentStat) -> list[str]:
    source = "" if result.is_measured else ", according to its manifest"
    return [
        f"kind         {result.kind}, class {result.class_name}, chunker {result.chunker}",
        f"publisher    {id_text(result.publisher)}",
        f"size         {human_bytes(result.content_bytes)} ({result.content_bytes} bytes)",
        f"data         {human_bytes(result.dag_bytes)} in blocks, {human_bytes(result.unique_bytes)} of them distinct, "
        f"{human_bytes(result.stored_bytes)} after compression{source}",
        f"saved        {human_bytes(result.dedup_saved_bytes)} by deduplication, "
        f"{human_bytes(result.compression_saved_bytes)} by compression",
        *_again(result.stored_again_bytes),
        *_on_nodes(result),
        f"segments     {len(result.segments)}, with {counted(sum(segment.stripes for segment in result.segments), 'stripe')}",
    ]


def _on_nodes(result: ContentStat) -> list[str]:
    if not result.is_measured:
        return [f"on nodes     {human_bytes(result.encoded_bytes)} in all segments that it uses"]
    times = result.attributed_bytes / max(1, result.content_bytes)
    whole = f"; the segments that it uses total {human_bytes(result.encoded_bytes)}"
    shared = "for none of it" if result.shared_bytes == 0 else "not known"
    if result.shared_bytes:
        shared = f"for {human_bytes(result.shared_bytes)} of it too"
    return [
        f"on nodes     {human_bytes(result.attributed_bytes)}, {times:.2f} x the size with parity and padding"
        + (whole if result.attributed_bytes < result.encoded_bytes else ""),
        f"others pay   {shared}",
    ]


def _losses(count: int) -> str:
    if count < 0:
        return f"no node: it is not readable now, and needs {counted(-count, 'more node')}"
    return f"any {counted(count, 'more node')}" if count else "no more nodes"


def _may_lose(result: ContentStat) -> str:
    """With all that leads to the object. It is readable by its ContentID even if that is not."""
    losses = result.losses_survived
    if losses > 0 and result.links_losses_survived is not None:
        losses = max(0, result.links_losses_survived)
    return _losses(losses) + (_exception(result) if losses > 0 else "")


def _exception(result: ContentStat) -> str:
    from dds.protocol.safety import Place, exception_text, fatal_losses

    segments = (
        (
            segment.k,
            [Place(each.subnet or id_text(each.node), each.operator, each.region) for each in segment.holders if each.live],
        )
        for segment in result.segments
    )
    return exception_text(fatal_losses(segments))


def _subnets(result: ContentStat) -> str:
    from dds.placement.subnet import UNOBSERVED

    unknown = {each.node for segment in result.segments for each in segment.holders if each.live and each.subnet == UNOBSERVED}
    text = f"{result.subnets}, as {'witnesses observe' if result.subnets_observed else 'the nodes declare'} them"
    text += f" ({counted(len(unknown), 'node')} not observed)" if unknown else ""
    if result.subnet_fragments_max < 2:
        return text
    left = result.losses_after_subnet
    after = "" if left < 0 else f", and after its loss {_losses(left)} may fail"
    return f"{text}; one holds {result.subnet_fragments_max} fragments of a segment{after}"


def _segment(number: int, segment: SegmentStat) -> list[str]:
    head = (
        f"segment {number}    {id_text(segment.segment)}: any {segment.k} of {segment.n}, {segment.live} live, "
        f"{counted(segment.stripes, 'stripe')}, {human_bytes(segment.encoded_bytes)}, of which this object uses "
        f"{human_bytes(segment.attributed_bytes)}"
    )
    if segment.sponsors is not None:
        head += f", paid by {counted(segment.sponsors, 'contract')}"
    rows = [
        f"  {holder.index:>3}  {'live' if holder.live else 'lost'}  {node_label(holder.node, holder.node_name, whole=True)}"
        f"  {holder.region}  {holder.operator}  {holder.subnet}"
        for holder in segment.holders
    ]
    return [head, *rows]
