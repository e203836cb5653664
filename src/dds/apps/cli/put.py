"""`dds put`: store files and directories; the ContentID alone goes to standard output."""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from dds.apps.cli.asking import ask_yes
from dds.apps.cli.cid import STDIN, Chunker, ChunkerOption, ExcludeOption, FollowOption, HiddenOption, QuietOption, check_paths
from dds.apps.cli.own_contents import newest_private, older_versions
from dds.apps.cli.session import Session, command, fields, progress_on, with_client
from dds.primitives.errors import InputError
from dds.primitives.ids import id_text
from dds.primitives.units import K_MAX, N_MAX, human_bytes

if TYPE_CHECKING:
    from collections.abc import Callable

    from dds.client.client import Client
    from dds.client.pay.offers import Offer
    from dds.client.results import PutOptions, PutResult
    from dds.wire.origin import Payment

ClassName = Literal["auto", "standard", "hot", "archive", "custom"]
PRIVATE_NOTE: Final = (
    "private: all who get this link can read it, for good. 'dds key list' shows it again; 'dds key backup' keeps the key"
)


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(put)


def put(
    session: Session,
    paths: Annotated[list[str], typer.Argument(metavar="PATH", help="Files or directories; - reads standard input.")],
    class_name: Annotated[
        ClassName,
        typer.Option(
            "--class",
            help="auto: by the class policy (dds policy show), narrower on a small network; "
            "standard: any 10 of 16 fragments suffice; hot: 10 of 20; "
            "archive: 16 of 32; custom: -k and -m.",
        ),
    ] = "auto",
    k: Annotated[int | None, typer.Option("-k", help="Data fragments a stripe (class custom).")] = None,
    m: Annotated[int | None, typer.Option("-m", help="Parity fragments a stripe (class custom).")] = None,
    chunker: ChunkerOption = "fixed",
    ack: Annotated[
        Literal["all", "fast", "local"] | None,
        typer.Option(
            help="all: every fragment has a durable receipt. fast: k + 2m/3 have; this home's daemon does the rest. "
            "local: the daemon has a copy on this machine, and sends small ones together. Default: ack in config.toml."
        ),
    ] = None,
    dedup: Annotated[
        Literal["network", "home", "off"],
        typer.Option(help="What need not be sent: what the network has; what this home has put; nothing."),
    ] = "network",
    hidden: HiddenOption = False,
    follow_symlinks: FollowOption = False,
    exclude: ExcludeOption = None,
    term: Annotated[
        str, typer.Option(metavar="TERM", help="How long it is paid for: 30d, 18 months, 5y, or a number of epochs.")
    ] = "",
    max_price: Annotated[
        str, typer.Option("--max-price", metavar="AMOUNT", help="The most per TiB of fragments and 720 epochs.")
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without being asked.")] = False,
    explain: Annotated[
        bool, typer.Option("--explain", help="Store nothing: show which class it gets and why, how safe it is, what it costs.")
    ] = False,
    quiet: QuietOption = False,
    private: Annotated[
        bool | None,
        typer.Option("--private/--public", help="Private: encrypt it here, and print a link CONTENTID#KEY that opens it."),
    ] = None,
    key_of: Annotated[
        str | None,
        typer.Option(
            "--key-of",
            metavar="CONTENTID|NAME",
            help="Private, with the key of an earlier one: what both have is stored once, and either link's key opens both.",
        ),
    ] = None,
    sealed: Annotated[
        bool,
        typer.Option(
            "--sealed", help="Each holder keeps a copy of its own and proves that, as in class archive. Dearer, slower to read."
        ),
    ] = False,
) -> None:
    """Store PATH on the network and print its ContentID."""
    options = put_options(class_name, k, m, chunker, ack or "all", hidden=hidden, dedup=dedup)
    options = replace(options, follow_symlinks=follow_symlinks, exclude=tuple(exclude or ()))
    options = replace(options, term=term, price_max=parse_price_max(max_price), sealed=sealed)
    session = replace(session, quiet=quiet)
    paths = check_paths(paths)
    if key_of is not None:
        if private is False:
            raise InputError("--key-of is for private content", hint="leave out --public, or --key-of")
        options = replace(options, key_of=newest_private(session, key_of))
    options = replace(options, private=key_of is not None or private)

    if explain:
        from dds.apps.cli.policy import explain_puts

        explain_puts(session, paths, options)
        return
    confirm = quote_prompt(session, accept=yes)
    usual = session.open_home().client_config().ack if ack is None else ack
    if session.bytes_per_s_max and usual != "all":
        raise InputError(
            f"--limit-rate does not apply to --ack {usual}, where the daemon uploads",
            hint="add --ack all, or set upload_bytes_per_s in the daemon's node.toml",
        )

    async def work(client: Client) -> None:
        for path in paths:
            source = sys.stdin.buffer if path == STDIN else Path(path)
            chosen = options if path == STDIN and ack is None else replace(options, ack=usual)  # a stream cannot be handed over
            with progress_on(session) as report:
                result = await client.put(source, chosen, report, confirm=confirm)
            session.result({"path": path, **fields(result)}, result.link)
            for line in [*summary(result), *older_versions(session, result.content)]:
                session.say(line)
            if options.private:
                session.say(PRIVATE_NOTE)

    with_client(session, work)


def put_options(
    class_name: str, k: int | None, m: int | None, chunker: Chunker, ack: str, *, hidden: bool, dedup: str
) -> PutOptions:
    """
    Raises:
        InputError: -k and -m without class custom, or no such geometry.
    """
    from dds.client.results import PutOptions

    if class_name != "custom" and (k is not None or m is not None):
        raise InputError("-k and -m name a geometry of your own", hint="add: --class custom")
    if class_name == "custom":
        if k is None or m is None:
            raise InputError("class custom needs both -k and -m", hint="for example: --class custom -k 4 -m 3")
        if not 1 <= k <= K_MAX or m < 1 or k + m > N_MAX:
            raise InputError(f"no such geometry: {k}+{m}", hint=f"k is 1 to {K_MAX}, m at least 1, k + m at most {N_MAX}")
    return PutOptions(class_name=class_name, k=k, m=m, chunker=chunker, hidden=hidden, ack=ack, dedup=dedup)


def parse_price_max(text: str) -> int | None:
    """A limit per TiB and 720 epochs as one per MiB-epoch; None where none is given."""
    from dds.primitives.money import parse_tokens
    from dds.protocol.quote import price_per_mib_epoch

    return price_per_mib_epoch(parse_tokens(text)) if text else None


def quote_prompt(session: Session, *, accept: bool, question: str = "Store it?") -> Callable[[Offer], bool]:
    """Shows the quote on standard error; accepted by --yes, by the home's own setting, or by whoever is at the terminal."""
    accept = accept or session.open_home().client_config().accept_quotes

    def confirm(offer: Offer) -> bool:
        is_asked = not (accept or session.json) and sys.stdin.isatty()
        teller = replace(session, quiet=session.quiet and not is_asked)
        for line in quote_lines(offer):
            teller.say(line)
        if not is_asked:
            return accept
        return ask_yes(question)

    return confirm


def quote_lines(offer: Offer) -> list[str]:
    """A quote for people."""
    from dds.apps.cli.ledger_text import duration_text
    from dds.primitives.amounts import YEAR_MS
    from dds.primitives.money import format_tokens
    from dds.protocol.quote import price_per_tib_month

    quote = offer.quote
    hours = quote.term_epochs * offer.epoch_ms / 3_600_000
    length = f"{hours / 24:.0f} days" if hours >= 48 else f"{hours:.1f} hours"
    if hours * 3_600_000 >= YEAR_MS:
        length = duration_text(quote.term_epochs * offer.epoch_ms)
    return [
        f"quote: at most {format_tokens(quote.total)} for {human_bytes(quote.stored_bytes)} on the nodes, "
        f"{quote.term_epochs:,} epochs ({length}){', sealed' if offer.sealed else ''}",
        f"       rent {format_tokens(quote.rent)}, fee {format_tokens(quote.fee)}, "
        f"repair reserve {format_tokens(quote.reserve)} (comes back if unused)",
        f"       price now {format_tokens(price_per_tib_month(offer.price))} per TiB and 720 epochs; "
        f"from escrow {format_tokens(quote.total - offer.deposit)}, from your account {format_tokens(offer.deposit)}",
    ]


def paid(payment: Payment) -> str:
    """What was charged, and until when, for people."""
    from dds.primitives.money import format_tokens
    from dds.runtime.dates import date_text

    what = f"{payment.segments} segment{'s' * (payment.segments != 1)}"
    what += f", {payment.sponsored} that were stored before" if payment.sponsored else ""
    until = f", until {date_text(payment.until_ms)}" if payment.until_ms else ""
    return f"paid {format_tokens(payment.total)} into contract {id_text(payment.contract)[:12]}... for {what}{until}"


def _here_only(result: PutResult) -> list[str]:
    """Done, as far as its owner is concerned, and not on the network."""
    from dds.runtime.dates import date_text

    readers = "readers get them while its daemon runs"
    if not result.origin_reachable:
        readers = "others can read them once they are sent: its daemon is not known to be reachable"
    when = "on its way now" if result.sent_by_ms is None else f"sent with others by {date_text(result.sent_by_ms)}"
    return [
        f"{human_bytes(result.content_bytes)} are safe on this machine only, and {readers}",
        f"not on the network yet: {when}; at once: dds daemon send",
    ]


def summary(result: PutResult) -> list[str]:
    """What a person wants to know about a put."""
    if not result.on_network:
        return [*_here_only(result), *(f"note: {note}" for note in result.notes)]
    new = result.dag_bytes - result.reused_bytes
    speed = f"{human_bytes(int(result.content_bytes / result.seconds))}/s" if result.seconds > 0 else "at once"
    what = f"{result.files:,} files, " if result.kind == "directory" else ""
    lines = [f"{what}{human_bytes(result.content_bytes)} in {result.seconds:.1f} s ({speed})"]
    if result.encoded_bytes:
        lines.append(
            f"stored {human_bytes(result.encoded_bytes)} as fragments, parity included "
            f"({result.encoded_bytes / max(1, new):.2f} x what was new), "
            f"on {result.nodes} nodes of {result.operators} operator{'s' * (result.operators != 1)} "
            f"in {result.regions} region{'s' * (result.regions != 1)}"
        )
    own_bytes = result.reused_bytes - result.reused_from_others_bytes
    if own_bytes:
        lines.append(f"{human_bytes(own_bytes)} were already on the network, from an earlier put of yours: not sent again")
    if result.reused_from_others_bytes:
        size = human_bytes(result.reused_from_others_bytes)
        lines.append(f"{size} were already on the network, from another publisher: read back, checked, not sent again")
    repeated = max(0, result.dag_bytes - result.unique_bytes)
    squeezed = max(0, result.unique_bytes - result.reused_stored_bytes - result.stored_bytes)
    if repeated or squeezed:
        lines.append(f"saved {human_bytes(repeated)} by deduplication, {human_bytes(squeezed)} by compression")
    lines.append(f"sent {human_bytes(result.sent_bytes)}")
    if result.payment is not None:
        lines.append(paid(result.payment))
    return lines + [f"note: {note}" for note in result.notes]
