"""`dds plan`: find the cheapest storage class that meets a durability target."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.session import Session, command, fields, with_client
from dds.primitives.amounts import YEAR_MS, parse_duration_ms, parse_rate
from dds.primitives.errors import ConfigError, DDSError, InputError
from dds.primitives.units import MIB, N_MAX, human_bytes

if TYPE_CHECKING:
    from dds.erasure.geometry import Geometry
    from dds.ledger.params import Params
    from dds.ledger.records import Chain
    from dds.ledger_client.disks import Offered
    from dds.protocol.plan import Option, Wish
    from dds.protocol.space import Layout

DAY_MS: Final = 86_400_000
YEARS_MAX: Final = 1_000
NINES_MIN: Final = 0.1
NINES_MOST: Final = 50  # a larger number is meant as a percentage
NINES_SHOWN_MAX: Final = 20  # no model is accurate beyond this
NINES_HINT: Final = "a number of nines such as 11, or for example 99.999%"
NODES_DEFAULT: Final = 32  # the width of class archive without a ledger
NETWORK_NODES_DEFAULT: Final = 100  # assumed if there is no ledger to count them
REGIONS_MAX: Final = 1_000
NODES_LOOKED_AT_MAX: Final = 512  # ledger entries read: enough to tell whether a segment fits
PRICE_WAIT_S: Final = 10.0
_NINES: Final = re.compile(r"([0-9]{1,3}(?:\.[0-9]{1,60})?) ?(%|nines)?", re.ASCII)
LARGE: Final = ((12, "trillion"), (9, "billion"), (6, "million"))


def register(app: typer.Typer) -> None:
    command(app)(plan)


def plan(
    session: Session,
    nines: Annotated[
        str,
        typer.Option(metavar="NINES", help="Durability target. 3, or 99.9%, means that nothing is lost in 999 of 1000 cases."),
    ] = "9",
    span: Annotated[
        str, typer.Option("--for", "--years", metavar="TIME", help="Storage period: a number of years, or for example 90d.")
    ] = "1y",
    size: Annotated[str, typer.Option(metavar="SIZE", help="Size of the content, for example 500GB.")] = "1TiB",
    node_life: Annotated[
        str, typer.Option(metavar="TIME", help="Average lifetime of a node: a number of years, or for example 180d.")
    ] = "1y",
    repair_within: Annotated[
        str,
        typer.Option(
            metavar="TIME", help="Least duration of a repair once it may start: a number of days, or for example 12h."
        ),
    ] = "1d",
    regions: Annotated[int, typer.Option(min=1, max=REGIONS_MAX, help="Number of regions in the network.")] = 5,
    nodes: Annotated[
        int | None,
        typer.Option(min=2, max=N_MAX, help="Number of nodes. [default: the ledger's, or 100 with at most 32 per segment]"),
    ] = None,
    link: Annotated[
        str | None,
        typer.Option(metavar="RATE", help="A node's upload speed, which limits repairs. [default: as measured, or 20Mbit/s]"),
    ] = None,
    held: Annotated[
        str | None, typer.Option(metavar="SIZE", help="What each node holds already. [default: as on the ledger, or nothing]")
    ] = None,
) -> None:
    """Find the cheapest class that meets a durability target.

    Works offline. If the home has a ledger, it also shows prices.
    """
    from dds.apps.cli.money.market import QUOTE_BYTES_MAX, space_lines
    from dds.erasure.geometry import SIZED_CLASSES
    from dds.ledger.params import Params
    from dds.placement.sizing import class_of
    from dds.protocol.durability import waits_of
    from dds.protocol.plan import Wish, cheapest, option, options
    from dds.protocol.space import spare_nodes

    sure, wanted = parse_nines(nines), session.size(size)
    if not 0 < wanted <= QUOTE_BYTES_MAX:
        raise InputError(f"--size must be between 1 byte and {human_bytes(QUOTE_BYTES_MAX)}")
    years = _span_ms("--for", span, "y") / YEAR_MS
    life_years = _span_ms("--node-life", node_life, "y") / YEAR_MS
    repair_days = _span_ms("--repair-within", repair_within, "d") / DAY_MS
    market = _market(session, wanted)
    most = NODES_DEFAULT if nodes is None else nodes
    if nodes is None and not isinstance(market, str):
        most = min(NODES_DEFAULT, market.sellers["ssn"])
    waits = (
        waits_of(Params(), nodes or NETWORK_NODES_DEFAULT)
        if isinstance(market, str)
        else waits_of(market.params, nodes or market.sellers["ssn"] or market.nodes)
    )
    network_nodes = nodes or (NETWORK_NODES_DEFAULT if isinstance(market, str) else market.sellers["ssn"])
    held_bytes = session.size(held) if held is not None else 0 if isinstance(market, str) else market.held_bytes
    wish = Wish(wanted, years, sure, life_years, repair_days, regions, most, None, waits, held_bytes)
    if link is not None:
        wish = replace(wish, link_bytes_per_s=_parse_link(link))
    elif not isinstance(market, str) and (measured := _measured_link(session, market.held_bytes)):
        wish = replace(wish, link_bytes_per_s=measured, is_link_measured=True)
    real = None if isinstance(market, str) or nodes is not None or held is not None else market.offered
    laid_out = _layout(real, network_nodes, wish)
    usual = None if laid_out is None else class_of(laid_out.usual if real is None else laid_out.fitting)
    if usual is not None and not isinstance(market, str):
        wish = replace(wish, nodes_max=max(most, usual.geometry.n))
    if real is not None and laid_out is not None and laid_out.fits:
        geometry = laid_out.fitting
        wish = replace(wish, spare_nodes=spare_nodes(real.disks, network_nodes, geometry.n, int(wanted * geometry.expansion)))
    archive = (None if isinstance(market, str) else market.archive) or _archive(session)
    if not isinstance(market, str) and nodes is None:  # only archive nodes hold that class, or replace its holders
        sellers = market.sellers["asn"]
        wish = replace(wish, archive_nodes_max=sellers, archive_waits=waits_of(market.params, max(sellers, archive.n)))
    found, default = options(wish, archive), None if usual is None else option(wish, *usual)
    if default is not None and default.class_name in SIZED_CLASSES and _fits(default, wish):
        found.append(default)
    prices = [None if isinstance(market, str) else _month(each, wanted, market) for each in found]
    costs = {each: each.geometry.expansion if price is None else price for each, price in zip(found, prices, strict=True)}
    best = cheapest(sorted(found, key=lambda each: each != default), costs.__getitem__)  # only the default is upgraded later
    no_price = market if isinstance(market, str) else ""
    data = {**_data(wish, costs, best, no_price), "default": default and {**_row(default), "network_nodes": network_nodes}}
    notes = [] if real is None or laid_out is None else space_lines(laid_out)
    lines = _lines(wish, costs, best, no_price, [*_default_lines(default, network_nodes, wish), *notes])
    session.result({**data, "notes": notes}, lines)


def _layout(real: Offered | None, nodes: int, wish: Wish) -> Layout | None:
    """Lay the content out on the network's `real` disks, or on equal ones that it would just fill."""
    from dds.placement.sizing import default_class
    from dds.protocol.space import Disk, layout

    if real is not None:
        disks = [each._replace(bytes_per_s=wish.link_bytes_per_s) for each in real.disks]
        return layout(disks, wish.size_bytes, object_bytes=wish.size_bytes)
    if (light := default_class(nodes)) is None:
        return None
    size_bytes = wish.held_bytes + int(wish.size_bytes * light.geometry.expansion) // nodes + MIB
    return layout([Disk(number, size_bytes, 0, wish.link_bytes_per_s) for number in range(nodes)], object_bytes=wish.size_bytes)


def parse_nines(text: str) -> float:
    """`11`, `11 nines`, `99.999%` -> 11, 11, 5.

    Raises:
        InputError: none of these.
    """
    found = _NINES.fullmatch(text.strip().lower())
    if found is None:
        raise InputError(f"--nines must be {NINES_HINT}, not {text[:40]!r}")
    number = Decimal(found[1])
    if found[2] == "%":
        number = -(1 - number / 100).log10() if number < 100 else Decimal(0)
    if not NINES_MIN <= number <= NINES_MOST:
        raise InputError(f"--nines must be {NINES_HINT}, from {NINES_MIN:g} to {NINES_MOST} nines, not {text[:40]!r}")
    return float(number)


def _parse_link(text: str) -> int:
    if "b" not in text.lower():
        raise InputError(f"--link needs a unit of bits or bytes, not {text[:40]!r}", hint="for example 20Mbit/s or 2.5MB/s")
    if not (bytes_per_s := parse_rate(text)):
        raise InputError("--link must be greater than zero", hint="for example: --link 20Mbit/s")
    return bytes_per_s


def _measured_link(session: Session, held_bytes: int) -> int | None:
    """None if the nodes have not measured each other, or cannot be reached."""
    from dds.client.discovery.speeds import measured_repair_speed
    from dds.protocol.speeds import HELD_BYTES_MIN

    if held_bytes < HELD_BYTES_MIN:
        return None
    try:
        return with_client(session, lambda client: measured_repair_speed(client.network, held_bytes))
    except DDSError:
        return None


def _span_ms(name: str, text: str, unit: str) -> int:
    """`5`, `5y`, `90 days`; a bare number has `unit`."""
    span_ms = parse_duration_ms(text if any(map(str.isalpha, text)) else f"{text.strip()} {unit}")
    if not 0 < span_ms <= YEARS_MAX * YEAR_MS:
        raise InputError(f"{name} must be greater than zero and at most {YEARS_MAX:,} years, not {text[:40]!r}")
    return span_ms


def _archive(session: Session) -> Geometry:
    """Return the geometry of class archive, without a ledger."""
    from dds.erasure.geometry import ARCHIVE, ARCHIVES

    try:
        return ARCHIVES.get(session.open_home().client_config().archive, ARCHIVE)
    except ConfigError:
        return ARCHIVE  # the home has no network


@dataclass(frozen=True, slots=True)
class Market:
    chain: Chain
    params: Params
    sellers: Counter[str]  # nodes that accept new data, by storage role
    nodes: int = NETWORK_NODES_DEFAULT  # all of them
    held_bytes: int = 0  # by each, on average
    offered: Offered | None = None  # the storage nodes' disks
    archive: Geometry | None = None


def _market(session: Session, data_bytes: int) -> Market | str:
    """Read the current prices from the home's ledger, or the reason why they are unavailable."""
    import asyncio

    from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
    from dds.apps.cli.money.market import offers_among
    from dds.ledger.records import NODES, number_key
    from dds.ledger_client.disks import read_offered
    from dds.ledger_client.lanes import read_archive

    async def work(desk: LedgerSession) -> Market:
        async with asyncio.timeout(PRICE_WAIT_S):
            chain = await desk.chain()
            found = await desk.find_many(NODES, [number_key(number) for number in range(min(chain.nodes, NODES_LOOKED_AT_MAX))])
            offers = await offers_among(desk, [node for node in found if node is not None])
            held_bytes = desk.client.numbers.held_bytes
            return Market(
                chain,
                await desk.params(),
                Counter(role for node in offers for role in node.roles),
                len(offers),
                held_bytes,
                await read_offered(desk.client, enough=NODES_LOOKED_AT_MAX),
                await read_archive(desk.client, session.open_home().client_config().archive, data_bytes),
            )

    try:
        return with_ledger(session, work)
    except TimeoutError:
        return "the ledger is not responding"
    except DDSError as error:
        return error.message


def _month(option: Option, size: int, market: Market) -> int:
    """Return the total cost of 30 days at today's price, in base units."""
    from dds.apps.cli.money.market import estimate
    from dds.ledger.months import month_epochs

    epochs = month_epochs(market.params)
    return estimate(market.params, market.chain, size, option.class_name, option.geometry, epochs).quote.total


def _data(wish: Wish, costs: dict[Option, float], best: Option | None, no_price: str) -> dict[str, object]:
    rows = {each: {**_row(each), "price_month": None if no_price else cost} for each, cost in costs.items()}
    return {
        **fields(wish),
        "waits": fields(wish.waits),
        "options": list(rows.values()),
        "recommended": None if best is None else {**rows[best], "command": _put(best)},
        "would_do": [] if best else [{**_row(each), **more, "command": _put(each)} for each, more, _ in _would_do(wish, costs)],
        "assumptions": _assumptions(wish),
        "no_price": no_price or None,
    }


def _row(option: Option) -> dict[str, object]:
    geometry = option.geometry
    return {**fields(option), "nodes": geometry.n, "expansion": geometry.expansion, "nines": option.nines}


def _default_lines(default: Option | None, nodes: int, wish: Wish) -> list[str]:
    if default is None:
        return []
    beyond = "" if _fits(default, wish) else f"; to compare it, pass --nodes {nodes}"
    return [
        f"default on {nodes} nodes: {default.class_name} {default.geometry}, {default.geometry.expansion:.2f} x, "
        f"{_nines(default)} nines; after losing a region: {odds(default.loss_after_region)}{beyond}"
    ]


def _nines(option: Option) -> str:
    return f"{int(10 * option.nines) / 10:.1f}" if option.nines <= NINES_SHOWN_MAX else f"over {NINES_SHOWN_MAX}"


def _lines(wish: Wish, costs: dict[Option, float], best: Option | None, no_price: str, default: list[str]) -> list[str]:
    from dds.apps.cli.common.ledger_text import Tokens, table
    from dds.primitives.amounts import duration_text

    head = ["class", "k+m", "nodes", "stored", "nines", "chance of any loss", "after losing a region"]
    rows = [
        (
            each.class_name,
            each.geometry,
            each.geometry.n,
            f"{each.geometry.expansion:.2f} x",
            _nines(each),
            odds(each.loss),
            odds(each.loss_after_region),
            *([] if no_price else [Tokens(int(cost))]),
        )
        for each, cost in costs.items()
    ]
    return [
        f"{human_bytes(wish.size_bytes)} for {duration_text(round(wish.years * YEAR_MS))}, target {wish.nines:g} nines",
        "",
        *table([*head, *([] if no_price else ["cost for 30 days"])], rows, right=(2, 3, 4)).splitlines(),
        "",
        *(
            f"{each.class_name} needs {_nodes_needed(each)} nodes, more than are available"
            for each in costs
            if not _fits(each, wish)
        ),
        "after losing a region: the chance of a loss until that is repaired",
        *default,
        *([f"cheapest: {_put(best)}"] if best else _none(wish, costs)),
        f"assumed: {_assumptions(wish)}",
        *([f"no prices are available, so cost is measured in bytes stored: {no_price}"] if no_price else []),
    ]


def _nodes_needed(option: Option) -> int:
    from dds.erasure.geometry import ARCHIVE_CLASS
    from dds.protocol.archive import ARCHIVE_NODES_MIN

    return max(option.geometry.n, ARCHIVE_NODES_MIN if option.class_name == ARCHIVE_CLASS else 0)


def _fits(option: Option, wish: Wish) -> bool:
    return _nodes_needed(option) <= wish.nodes_for(option.class_name)


def _none(wish: Wish, costs: dict[Option, float]) -> list[str]:
    """Explain that no class meets the target."""
    ways = _would_do(wish, costs)
    head = f"no class reaches {wish.nines:g} nines with at most {wish.nodes_max} nodes per segment"
    if not ways:
        return [f"{head}, however fast repairs are; only longer-lived nodes would help"]
    return [f"{head}; these would:", *(f"  {says}: {_put(each)}" for each, _, says in ways)]


def _would_do(wish: Wish, costs: dict[Option, float]) -> list[tuple[Option, dict[str, float], str]]:
    """List the options that would meet the target under relaxed conditions, each with the change as data and as text."""
    from dds.primitives.amounts import duration_text
    from dds.protocol.plan import sooner, wider

    ways: list[tuple[Option, dict[str, float], str]] = []
    if found := sooner(wish, list(costs)):
        option, days = found
        ways.append((option, {"repair_days": days}, f"repairs within {duration_text(int(days * DAY_MS))}"))
    if wide := wider(wish):
        ways.append((wide, {"nodes_max": wide.geometry.n}, f"{wide.geometry.n} nodes per segment"))
    return ways


def _put(option: Option) -> str:
    if option.class_name in ("small", "wide"):  # listed only where it is the default
        return "dds put PATH"
    own = f" -k {option.k} -m {option.m}" if option.class_name == "custom" else ""
    return f"dds put --class {option.class_name}{own} PATH"


def _assumptions(wish: Wish) -> str:
    from dds.primitives.amounts import duration_text
    from dds.protocol.nines import link_text

    life, repair = duration_text(round(wish.node_life_years * YEAR_MS)), duration_text(round(wish.repair_days * DAY_MS))
    place = "one region" if wish.regions == 1 else f"{wish.regions} regions"
    wait = duration_text(round(wish.waits.wait_days * DAY_MS))
    link = link_text(wish.link_bytes_per_s, is_measured=wish.is_link_measured)
    return (
        f"nodes stay {life} on average and fail independently, are replaced in a week and hold {human_bytes(wish.held_bytes)} "
        f"besides; a repair takes {repair}, or what links of {link} need, and begins {wait} after the loss; "
        f"{wish.waits.network_nodes} nodes in {place}, each at its own site (on one LAN: under 2 nines); terms are renewed"
    )


def odds(chance: float) -> str:
    """0.25 -> `25 %`, 0.0004 -> `1 in 2,500`: two significant digits."""
    if chance >= 0.995:
        return "almost certain"
    if chance >= 0.01:
        return f"{chance * 100:.0f} %"
    if chance < 1e-15:
        return "less than 1 in 10^15"
    one_in = float(f"{1 / chance:.1e}")
    for power, name in LARGE:
        if one_in >= 10**power:
            return f"1 in {one_in / 10**power:,.3g} {name}"
    return f"1 in {one_in:,.0f}"
