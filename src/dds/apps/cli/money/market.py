"""`dds market`: nodes' asking prices, the current storage price, and cost estimates.

A quote uses the ledger's own arithmetic (ledger/rent.py) at the current price. A real put may differ because the price moves,
and because directories and indexes add a little.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.ledger_text import Tokens, facts, parse_span, table
from dds.apps.cli.common.session import Session, command, fields, group
from dds.apps.cli.money.stake import score_text
from dds.ledger.months import month_epochs
from dds.primitives.amounts import duration_text
from dds.primitives.errors import InputError
from dds.primitives.ids import id_text
from dds.primitives.money import short_tokens
from dds.primitives.node_names import with_name
from dds.primitives.units import GIB, human_bytes
from dds.protocol.ledger_words import ppm_text, price_text, span_text

if TYPE_CHECKING:
    from dds.erasure.geometry import Geometry
    from dds.ledger.params import Params
    from dds.ledger.records import Chain, Lane, Node
    from dds.ledger.rent import Quote
    from dds.protocol.space import Layout

LIMIT_DEFAULT: Final = 50
NODES_LOOKED_AT_MAX: Final = 4096
QUOTE_BYTES_MAX: Final = 1 << 50


@dataclass(frozen=True, slots=True)
class Estimate:
    """What storing `size` bytes would cost; base units."""

    size: int
    class_name: str
    geometry: Geometry
    stored: int  # bytes of all fragments
    epochs: int
    price: int
    reference: int
    prices: dict[str, int]  # by lane name
    quote: Quote

    def gib_month(self, params: Params) -> int:
        """The total cost of one GiB of content for 30 days at this rate."""
        return -(-self.quote.total * GIB * month_epochs(params) // (self.size * self.epochs))


def app() -> typer.Typer:
    """The `market` group."""
    made = group("market", "Show storage prices and estimate costs.")
    for run in (asks, price, quote):
        command(made)(run)
    return made


def asks(
    session: Session,
    limit: Annotated[int, typer.Option("--limit", min=1, help="Maximum number of rows.")] = LIMIT_DEFAULT,
    every: Annotated[bool, typer.Option("--all", help="Include nodes that accept no new data.")] = False,
) -> None:
    """List the nodes' asking prices, cheapest first."""

    async def work(desk: LedgerSession) -> tuple[list[Node], list[str], dict[bytes, str], int, int]:
        from dds.ledger.records import NODES, STANDINGS, number_key
        from dds.ledger_client.names import read_names

        chain, params = await desk.chain(), await desk.params()
        keys = [number_key(number) for number in range(min(chain.nodes, NODES_LOOKED_AT_MAX))]
        found = [node for node in await desk.find_many(NODES, keys) if node]
        found = found if every else await offers_among(desk, found)
        found.sort(key=lambda node: (node.ask_price, node.number))
        shown = found[:limit]
        standings = await desk.find_many(STANDINGS, [number_key(node.number) for node in shown])
        names = await read_names(desk.client, (node.node_id for node in shown))
        return shown, [score_text(standing, params) for standing in standings], names, len(found), chain.nodes - len(keys)

    shown, scores, names, count, unseen = with_ledger(session, work)
    data = [
        {**fields(node), "lanes": lanes_of(node), "score": score, "node_name": names.get(node.node_id)}
        for node, score in zip(shown, scores, strict=True)
    ]
    text = _ask_table(shown, scores, names) if shown else "no node offers space now"
    session.result({"asks": data, "more": count - len(shown), "not_looked_at": unseen}, text)
    if count > len(shown):
        session.say(f"{count - len(shown):,} more; use --limit {count} to see all")
    if unseen:
        session.say(f"{unseen:,} more nodes on the ledger were not examined")


def price(session: Session) -> None:
    """Show the current storage prices and demand."""

    async def work(desk: LedgerSession) -> tuple[Chain, Params]:
        return await desk.chain(), await desk.params()

    chain, params = with_ledger(session, work)
    lanes = {name: _lane_data(chain.lane(role), params) for role, name in lane_names().items()}
    text = f"{_lane_table(lanes, params)}\n\nepoch {chain.epoch:,}, {duration_text(params.epoch_ms)} each"
    session.result({"epoch": chain.epoch, "lanes": lanes}, text)


def _lane_data(lane: Lane, params: Params) -> dict[str, int]:
    ceiling = params.price_ceiling_multiple * lane.reference
    return {"price": lane.price, "reference": lane.reference, "ceiling": ceiling, "demand_bytes": lane.demand_bytes}


def _lane_table(lanes: dict[str, dict[str, int]], params: Params) -> str:
    step = ppm_text(params.reference_step_ppm)
    rows = [
        ("current price", *(price_text(lane["price"], params) for lane in lanes.values())),
        ("reference", *(f"{lane['reference']:,}, changes by at most {step} per epoch" for lane in lanes.values())),
        ("ceiling", *(f"{lane['ceiling']:,}, {params.price_ceiling_multiple} x the reference" for lane in lanes.values())),
        ("demand", *(f"{human_bytes(lane['demand_bytes'])} of fragments reserved now" for lane in lanes.values())),
    ]
    return table(("", *lanes), rows)


def quote(
    session: Session,
    size: Annotated[str, typer.Argument(metavar="SIZE", help="Size of the content, for example 20GiB.")],
    class_name: Annotated[
        str | None, typer.Option("--class", help="Storage class: standard, hot or archive. [default: as for a put]")
    ] = None,
    k: Annotated[int | None, typer.Option("-k", "--k", help="Data fragments per stripe, for a custom geometry.")] = None,
    m: Annotated[int | None, typer.Option("-m", "--m", help="Parity fragments per stripe, for a custom geometry.")] = None,
    epochs: Annotated[
        str | None,
        typer.Option(
            "--epochs",
            "--term",
            metavar="SPAN",
            help="How long to store it: a number of epochs, or for example 30d. [default: 30d]",
        ),
    ] = None,
) -> None:
    """Estimate the cost of storing a given amount of data."""
    from dds.erasure.geometry import ARCHIVE_CLASS, CUSTOM_CLASS, class_geometry
    from dds.ledger_client.disks import read_offered
    from dds.ledger_client.lanes import read_archive
    from dds.placement.roles import ASN
    from dds.protocol.archive import ARCHIVE_NODES_MIN
    from dds.protocol.space import layout

    name = class_name or (CUSTOM_CLASS if k is not None or m is not None else "standard")
    geometry, wanted = class_geometry(name, k, m), session.size(size)
    if not 0 < wanted <= QUOTE_BYTES_MAX:
        raise InputError(f"SIZE must be between 1 byte and {human_bytes(QUOTE_BYTES_MAX)}")

    notes = list[str]()

    async def work(desk: LedgerSession) -> tuple[Estimate, Params]:
        chain, params = await desk.chain(), await desk.params()
        chosen = name, geometry
        if name == ARCHIVE_CLASS and k is None:
            chosen = name, await read_archive(desk.client, session.open_home().client_config().archive, wanted)
            archive = await read_offered(desk.client, ASN)
            if (count := len(archive.disks)) < ARCHIVE_NODES_MIN:
                notes.append(f"Class archive needs {ARCHIVE_NODES_MIN} archive nodes, but the network has {count}.")
        if class_name is None and name != CUSTOM_CLASS:
            disks = (await read_offered(desk.client)).disks
            if (default := layout(disks, wanted, object_bytes=wanted)) is not None:
                chosen = default.class_name, default.geometry
                notes.extend(space_lines(default))
        return estimate(params, chain, wanted, *chosen, parse_span(epochs or "30d", params)), params

    found, params = with_ledger(session, work)
    total = {"total": found.quote.total, "gib_month": found.gib_month(params)}
    session.result({**fields(found), **total, "notes": notes}, "\n".join([describe(found, params), *notes]))


def space_lines(default: Layout) -> list[str]:
    """Say what the network's space means for a put, unless there is plenty."""
    if not default.fits:
        return [f"The network does not have this much space: only {human_bytes(default.free_bytes)} would fit."]
    weaker = f"The network has too little space for this much at its usual {default.usual}, so a put gets {default.fitting}."
    unsafe = (
        f"More than {human_bytes(default.safe_bytes or 0)} at {default.geometry} would use the space that is kept for repairs."
    )
    return [weaker] * (default.fitting != default.usual) + [unsafe] * default.needs_repair_room


def lane_names() -> dict[str, str]:
    """Return the display name of each storage role's market lane."""
    from dds.ledger.rules.market import LANE_NAMES

    return LANE_NAMES


def lanes_of(node: Node) -> list[str]:
    """Return the market lanes in which a node's ask is listed."""
    return [name for role, name in lane_names().items() if role in node.roles]


def is_offer(node: Node) -> bool:
    """Return whether the node can be selected: it stores, is active, and has space."""
    from dds.ledger.records import NodeStatus

    stores = "ssn" in node.roles or "asn" in node.roles
    return stores and node.status == NodeStatus.ACTIVE and node.promised_bytes < node.capacity_bytes


async def offers_among(desk: LedgerSession, nodes: list[Node]) -> list[Node]:
    """List the nodes that can be selected now."""
    from dds.ledger.records import STANDINGS, number_key
    from dds.ledger.rules.standing import is_unavailable

    params, offers = await desk.params(), [node for node in nodes if is_offer(node)]
    standings = await desk.find_many(STANDINGS, [number_key(node.number) for node in offers])
    return [node for node, found in zip(offers, standings, strict=True) if found is None or not is_unavailable(found, params)]


def estimate(params: Params, chain: Chain, size: int, class_name: str, geometry: Geometry, epochs: int) -> Estimate:
    """The ledger's quote for the stripes that `size` bytes are cut into."""
    from dds.erasure.geometry import last_stripe, stored_bytes
    from dds.ledger import rent
    from dds.placement.roles import storage_role

    full, rest = divmod(size, geometry.stripe_bytes)
    stored = full * geometry.n * (geometry.stripe_bytes // geometry.k)
    stored += stored_bytes([last_stripe(geometry, rest)]) if rest else 0
    lane = chain.lane(storage_role(class_name))
    prices = {name: chain.lane(role).price for role, name in lane_names().items()}
    made = rent.quote(params, [stored], lane.price, epochs)
    return Estimate(size, class_name, geometry, stored, epochs, lane.price, lane.reference, prices, made)


def describe(found: Estimate, params: Params) -> str:
    """The estimate, one fact per line."""
    due, geometry = found.quote, found.geometry
    return facts(
        [
            ("content", f"{human_bytes(found.size)}, class {found.class_name}, any {geometry.k} of {geometry.n} fragments"),
            ("on nodes", f"{human_bytes(found.stored)}, {found.stored / found.size:.2f} x the size"),
            ("term", span_text(found.epochs, params)),
            ("rent", short_tokens(due.rent)),
            ("fee", f"{short_tokens(due.fee)}, {ppm_text(params.fee_ppm)} of the rent"),
            ("reserve", f"{short_tokens(due.reserve)} for repairs, refunded if unused"),
            ("total", short_tokens(due.total)),
            ("per GiB-month", f"{short_tokens(found.gib_month(params))} per GiB of content for 30 days"),
            ("current price", price_text(found.price, params)),
            ("reference", f"{found.reference:,} base units per MiB-epoch"),
            ("all prices", ", ".join(f"{name} {each:,}" for name, each in found.prices.items()) + " base units per MiB-epoch"),
        ]
    )


def _ask_table(nodes: list[Node], scores: list[str], names: dict[bytes, str]) -> str:
    head = ("node", "ask", "free", "capacity", "longest term", "region", "pool free", "score", "sells", "roles", "NodeID")
    rows = [
        (
            with_name(f"{node.number}", names.get(node.node_id)),
            f"{node.ask_price:,}",
            human_bytes(node.capacity_bytes - node.promised_bytes),
            human_bytes(node.capacity_bytes),
            f"{node.term_epochs_max:,} epochs",
            node.region,
            Tokens(node.pool_free),
            score,
            "+".join(lanes_of(node)),
            "+".join(node.roles),
            id_text(node.node_id),
        )
        for node, score in zip(nodes, scores, strict=True)
    ]
    return table(head, rows, right=(1, 2, 3, 4, 6, 7))
