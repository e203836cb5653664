"""`dds put`: store files and directories; the ContentID alone goes to standard output."""

from __future__ import annotations

import shlex
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.link_scope import tell_scope
from dds.apps.cli.common.links import typed_name
from dds.apps.cli.common.session import Session, command, fields, progress_on, with_client
from dds.apps.cli.content.cid import (
    STDIN,
    Chunker,
    ChunkerOption,
    ExcludeOption,
    FollowOption,
    ModeOption,
    MtimeOption,
    QuietOption,
    check_paths,
)
from dds.apps.cli.content.own_contents import has_private_version, newest_private, older_versions
from dds.client import name_uses
from dds.primitives.errors import InputError
from dds.primitives.ids import id_text
from dds.primitives.money import short_tokens
from dds.primitives.text import counted, printable
from dds.primitives.units import K_MAX, N_MAX, human_bytes

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from dds.client.maintenance.tiering.move import MoveResult
    from dds.client.payment.offers import Offer
    from dds.client.results import Payment, Progress, PutOptions, PutResult
    from dds.client.session import ClientSession
    from dds.primitives.cid import CID

ClassName = Literal["auto", "standard", "hot", "archive", "custom"]
TermOption = Annotated[str, typer.Option(metavar="TERM", help="How long to pay for, such as 30d, 18 months or 5y.")]
MaxPriceOption = Annotated[
    str,
    typer.Option(
        "--max-price",
        metavar="AMOUNT",
        help="Highest price to accept, in ECHO per TiB on the nodes for 30 days (on a devnet: 720 epochs).",
    ),
]
RereadOption = Annotated[
    bool, typer.Option("--reread", help="Read all files, even those whose size, times and inode are as at an earlier put.")
]
IndexOption = Annotated[
    bool, typer.Option("--index", help="Let anyone fetch its files and chunks by their own CIDs, as 'dds index' does.")
]
NameOption = Annotated[
    str,
    typer.Option(
        "--name",
        metavar="NAME",
        help="Continue the history with this name, or start it. [default: the one that PATH belongs to, also after a move]",
    ),
]
AllowEmptyOption = Annotated[
    bool, typer.Option("--allow-empty", help="Store PATH even if it is empty and its last version was not.")
]
DegradedOption = Annotated[
    bool,
    typer.Option(
        "--allow-degraded", help="Store it even with lastingly less parity, or in the room for repair. --yes accepts neither."
    ),
]
STORE_IT: Final = "Store it?"
PRIVATE_NOTE: Final = "private: anyone with this link can read it, and that cannot be revoked; 'dds key list' shows it again"
BACKUP_ADVICE: Final = ". One 'dds key backup' covers all links, even later ones"
EXTENSION_ANSWER_S: Final = 60.0  # the upload stands still during a question, while its term runs out
NOT_LOGGED_NOTE: Final = (
    "--append-log was not used: it needs a new object of up to 60 KiB in the default class, and a paid log that answers"
)


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(put)


def put(
    session: Session,
    paths: Annotated[list[str], typer.Argument(metavar="PATH", help="Files or directories. Use - for standard input.")],
    class_name: Annotated[
        ClassName,
        typer.Option(
            "--class",
            help="Storage class. auto: chosen by 'dds policy show', and fitted to the network's size. "
            "standard: any 10 of 16 fragments restore the data. hot: 10 of 20. archive: on archive nodes, "
            "at a lower price. custom: set "
            "by -k and -m.",
        ),
    ] = "auto",
    k: Annotated[int | None, typer.Option("-k", help="Data fragments per stripe, with class custom.")] = None,
    m: Annotated[int | None, typer.Option("-m", help="Parity fragments per stripe, with class custom.")] = None,
    chunker: ChunkerOption = "fixed",
    ack: Annotated[
        Literal["all", "fast", "local"] | None,
        typer.Option(
            help="When to return. all: every fragment is stored. fast: k + 2m/3 fragments are stored, and the "
            "daemon uploads the rest. local: the daemon has a copy on this machine, and uploads small objects "
            "in batches. [default: ack in config.toml]"
        ),
    ] = None,
    dedup: Annotated[
        Literal["network", "home", "off"],
        typer.Option(help="Skip data that is already stored: by anyone (network), by this home (home), or never (off)."),
    ] = "network",
    hidden: Annotated[
        bool | None,
        typer.Option("--hidden/--no-hidden", help="Include files whose names start with a dot. [default: only if private]"),
    ] = None,
    follow_symlinks: FollowOption = False,
    exclude: ExcludeOption = None,
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without asking.")] = False,
    explain: Annotated[
        bool, typer.Option("--explain", help="Show the class, durability and cost without storing anything.")
    ] = False,
    quiet: QuietOption = False,
    private: Annotated[
        bool | None,
        typer.Option(
            "--private/--public",
            help="With --private, encrypt the content on this machine and print a link, CONTENTID#KEY. "
            "With --public, anyone can read it. [default: public, but refused if PATH or its folder was stored privately]",
        ),
    ] = None,
    key_of: Annotated[
        str | None,
        typer.Option(
            "--key-of",
            metavar="CONTENTID|NAME",
            help="Encrypt with the key of an earlier private object. Shared data is stored once, and either link's "
            "key decrypts both.",
        ),
    ] = None,
    sealed: Annotated[
        bool,
        typer.Option(
            "--sealed",
            help="Make each node store and prove a unique copy, as in class archive. Costs more and reads more slowly.",
        ),
    ] = False,
    index: IndexOption = False,
    segment: Annotated[
        bool | None,
        typer.Option(
            "--segment/--append-log",
            help="Store a small object in a segment of its own, or in the home's append log, which needs no ledger "
            "transaction. [default: the log, if small puts are frequent]",
        ),
    ] = None,
    reread: RereadOption = False,
    preserve_mode: ModeOption = False,
    preserve_mtime: MtimeOption = False,
    keep_key: Annotated[
        bool | None,
        typer.Option(
            "--keep-key/--new-key",
            help="From now on, encrypt each private version of PATH with the key of the last, and store only its changes; or "
            "give each a key of its own. Implies --private. [default: as chosen before, or --new-key]",
        ),
    ] = None,
    name: NameOption = "",
    allow_empty: AllowEmptyOption = False,
    allow_degraded: DegradedOption = False,
) -> None:
    """Store files or directories and print their ContentIDs.

    A summary of size, durability, cost and end date goes to standard error; --verbose adds details. Run an interrupted put
    again to resume it; 'dds job list' shows the unfinished ones.
    """
    options = put_options(class_name, k, m, chunker, ack or "all", hidden=hidden, dedup=dedup)
    options = replace(options, follow_symlinks=follow_symlinks, exclude=tuple(exclude or ()))
    options = replace(options, term=term, price_max=parse_price_max(max_price), sealed=sealed, reread=reread)
    options = replace(options, preserve_mode=preserve_mode, preserve_mtime=preserve_mtime)
    session = replace(session, quiet=quiet)
    paths = check_paths(paths)
    if name and paths == [STDIN]:
        from dds.client.write.continuing import check_name

        check_name(name)
    if name and len(paths) > 1:
        raise InputError("--name needs one file or directory", hint="put each by itself")
    if name and (ack not in (None, "all") or segment is False):
        raise InputError("--name cannot be combined with --ack fast, --ack local or --append-log", hint="omit that option")
    allow_degraded, confirm = with_consent(session, yes=yes, allow_degraded=allow_degraded)
    options = replace(options, name=name, allow_empty=allow_empty, allow_degraded=allow_degraded)
    if key_of is not None:
        if private is False:
            raise InputError("--key-of cannot be combined with --public", hint="remove one of the two options")
        options = replace(options, key_of=newest_private(session, typed_name(session, key_of, name_uses.ONE_OBJECT), paths))
    options = replace(options, private=key_of is not None or private, keep_key=keep_key)
    if index and (options.private or ack not in (None, "all")):
        raise InputError("--index needs public content that is on the network", hint="omit --private, --key-of and --ack")
    asked = _with_log(options, paths, segment)
    usual = session.open_home().client_config().ack if ack is None and not index else options.ack

    if private and key_of is None and keep_key is None and len(paths) == 1 and has_private_version(session, paths[0], name):
        session.say(
            f"note: if {printable(paths[0])} has changed, it gets a new key and all of it is paid for again. To store only the "
            f"changes, add --key-of {printable(shlex.quote(paths[0]))}, or --keep-key for all later versions too; "
            "the earlier link's key then opens them"
        )
    if explain:
        from dds.apps.cli.content.policy import explain_puts

        explain_puts(session, paths, replace(asked, ack=usual))
        return
    if session.bytes_per_s_max and usual != "all":
        raise InputError(
            f"--limit-rate does not apply to --ack {usual}, where the daemon uploads",
            hint="add --ack all, or set upload_bytes_per_s in the daemon's node.toml",
        )

    stored: list[PutResult] = []

    async def store(client: ClientSession, path: str, report: Callable[[Progress], None]) -> PutResult:
        source = sys.stdin.buffer if path == STDIN else Path(path)
        chosen = asked if path == STDIN and ack is None else replace(asked, ack=usual)  # a stream cannot be handed over
        return await client.put(source, chosen, report, confirm=confirm)

    async def finish(client: ClientSession, path: str, result: PutResult) -> None:
        if asked.log and result.class_name != "log":
            result = replace(result, notes=[*result.notes, NOT_LOGGED_NOTE])
        if index:
            await client.index(result.content)
        session.result({"path": path, **fields(result)}, result.link)
        stored.append(result)
        until = await puts_until(session, client, stored) if len(paths) == 1 else ""
        first, *others = summary(result, verbose=session.verbose, until=until)
        for line in [f"{path}: {first}" if len(paths) > 1 else first, *others, *older_versions(session, result.content, path)]:
            session.say(line)
        if options.private:
            session.say(PRIVATE_NOTE + ("" if client.home.is_backed_up() else BACKUP_ADVICE))
            if result.kind == "directory" or keep_key or key_of is not None:
                tell_scope(session, result.content, is_private=True)
        for line in result.warnings:
            replace(session, quiet=False).say(f"warning: {line}")

    async def work(client: ClientSession) -> None:
        import asyncio

        config = client.home.client_config()
        for batch in _batches(
            paths, replace(asked, ack=usual), may_group=bool(config.ledger) and (yes or config.accept_quotes)
        ):
            with progress_on(session) as report:
                puts = [store(client, path, report) for path in batch]
                results = await asyncio.gather(*puts, return_exceptions=True) if len(puts) > 1 else [await puts[0]]
            for path, result in zip(batch, results, strict=True):
                if not isinstance(result, BaseException):
                    await finish(client, path, result)
                elif len(batch) > 1:
                    session.say(f"{path}: not stored")
            if failure := next((each for each in results if isinstance(each, BaseException)), None):
                raise failure
        if len(paths) > 1 and (until := await puts_until(session, client, stored)):
            session.say(f"the first to end is stored until {until}")

    with exits.resumable(STDIN not in paths and dedup != "off" and usual == "all"):
        with_client(session, work, is_put=True)
    if any(each.warnings for each in stored):
        from typer import Exit

        raise Exit(exits.FAILED)


async def dates_to_show(session: Session, client: ClientSession, paid_ms: dict[CID, int]) -> dict[CID, str]:
    """`_receipts.stored_until`, as the last step of a command. Empty if nothing would show it."""
    from dds.client.receipts import stored_until

    if session.json or session.quiet or not paid_ms:
        return {}
    await client.batching.finish()  # extends the catalog, whose date limits that of every object
    return await stored_until(client, paid_ms)


async def puts_until(session: Session, client: ClientSession, results: Sequence[PutResult | MoveResult]) -> str:
    """The earliest of these objects' dates; empty if they have none."""
    from dds.client.objects.stored_until import at_least_text

    paid_ms = {each.content: each.payment.until_ms for each in results if each.payment and each.payment.until_ms}
    if paid_ms and all(each.class_name == "log" for each in results):  # a forecast would take longer than a post
        return at_least_text(min(paid_ms.values()))
    return next(iter((await dates_to_show(session, client, paid_ms)).values()), "")


def _batches(paths: list[str], options: PutOptions, *, may_group: bool) -> Iterator[list[str]]:
    """Yield the paths in order. Neighbours that can share a pack come together, to be put concurrently."""
    from dds.client.stores.posts.choice import GROUP_BYTES, groupable_bytes

    batch, total = list[str](), 0
    for path in paths:
        size = groupable_bytes(Path(path), options) if may_group and path != STDIN else 0
        if batch and not (size and 0 < total < GROUP_BYTES):
            yield batch
            batch, total = [], 0
        batch.append(path)
        total += size
    yield batch


def _with_log(options: PutOptions, paths: list[str], segment: bool | None) -> PutOptions:
    """
    Raises:
        InputError: --append-log with something that the log cannot take.
    """
    from dds.client.stores.posts.choice import may_share
    from dds.client.write.preview import is_small_file
    from dds.wire.log import POST_BYTES_MAX

    small = sum(is_small_file(Path(path), POST_BYTES_MAX) for path in paths)
    options = replace(options, log=None if segment is None else not segment, more_small=max(0, small - 1))
    if options.log and not may_share(options):
        raise InputError(
            "--append-log cannot be combined with --class, --term, --max-price, --sealed or --dedup off",
            hint="objects in the log share their terms; omit --append-log to store a segment",
        )
    return options


def put_options(
    class_name: str, k: int | None, m: int | None, chunker: Chunker, ack: str, *, hidden: bool | None, dedup: str
) -> PutOptions:
    """
    Raises:
        InputError: -k and -m without class custom, or an invalid geometry.
    """
    from dds.client.results import PutOptions

    if class_name != "custom" and (k is not None or m is not None):
        raise InputError("-k and -m require --class custom", hint="add: --class custom")
    if class_name == "custom":
        if k is None or m is None:
            raise InputError("class custom needs both -k and -m", hint="for example: --class custom -k 4 -m 3")
        if not 1 <= k <= K_MAX or m < 1 or k + m > N_MAX:
            raise InputError(
                f"invalid geometry: {k}+{m}", hint=f"k must be 1 to {K_MAX}, m at least 1, and k + m at most {N_MAX}"
            )
    return PutOptions(class_name=class_name, k=k, m=m, chunker=chunker, hidden=hidden, ack=ack, dedup=dedup)


def parse_price_max(text: str) -> int | None:
    """Convert a limit per TiB and 720 epochs to one per MiB-epoch; None if none is given."""
    from dds.primitives.money import parse_tokens
    from dds.protocol.quote import price_per_mib_epoch

    return price_per_mib_epoch(parse_tokens(text)) if text else None


def _is_asked(session: Session, *, accept: bool) -> bool:
    """Whether the user sees a quote with its warnings, and answers it."""
    return not (accept or session.json) and sys.stdin.isatty() and not session.open_home().client_config().accept_quotes


def with_consent(
    session: Session,
    *,
    yes: bool,
    allow_degraded: bool,
    question: str = STORE_IT,
    even_if_free: bool = False,
) -> tuple[bool, Callable[[Offer], bool]]:
    """Whether less safety is accepted, and the `quote_prompt`. An answer accepts the quote's warnings too; --yes does not."""
    allow_degraded = allow_degraded or _is_asked(session, accept=yes)
    return allow_degraded, quote_prompt(session, accept=yes, question=question, even_if_free=even_if_free)


def quote_prompt(
    session: Session, *, accept: bool, question: str = STORE_IT, even_if_free: bool = False
) -> Callable[[Offer], bool]:
    """A callback that accepts a quote by --yes, by the home's setting or by asking. A quote that is accepted in advance is
    shown only with --verbose, because the summary states the cost. `even_if_free`: the question is about more than money."""
    accept = accept or session.open_home().client_config().accept_quotes

    def confirm(offer: Offer) -> bool:
        if offer.is_free and not (accept or even_if_free):
            return True
        asks = _is_asked(session, accept=accept)
        teller = replace(session, quiet=session.quiet and not asks)
        for line in quote_lines(offer)[: None if session.verbose else 0 if accept else 1]:
            teller.say(line)
        if offer.for_catalog and not accept:
            part = "besides that," if offer.per_gib else "of that,"
            teller.say(f"       {part} at most {short_tokens(offer.for_catalog, up=True)} for keeping your catalog as long")
        if offer.narrowed and not accept:
            teller.say(f"note: {offer.narrowed}")
        if offer.shortens_others and not accept:  # otherwise the summary says it
            teller.say(f"note: {offer.shortens_others}")
        if not asks:
            return accept
        if offer.is_extension:
            return ask_yes("Extend it?", within_s=EXTENSION_ANSWER_S)
        return ask_yes(question)

    return confirm


def quote_lines(offer: Offer) -> list[str]:
    """The quote in one line, followed by its breakdown."""
    from dds.client.receipts import term_length
    from dds.protocol.quote import month_text, price_per_tib_month

    quote = offer.quote
    length = term_length(offer)
    label = "quote with the append log" if offer.with_log else "quote"
    otherwise = "; decline it for a quote without the log" if offer.with_log else ""
    if offer.keeps_ms:
        label, otherwise = "quote to keep all that the earlier copy has", "; the copy that is dropped is refunded"
    if offer.is_extension:
        purpose = f"{'seal' if offer.sealed else 'keep'} what is stored for {length} from now"
        return [f"quote to {purpose}, and go on: at most {short_tokens(quote.total, up=True)}"]
    readers = _readers(offer.private)
    if offer.per_gib:
        price = short_tokens(offer.per_gib, up=True)
        return [f"quote: at most {price} per GiB for {length}; a stream is paid for as it is read{readers}"]
    return [
        f"{label}: at most {short_tokens(quote.total, up=True)} for {length} ({human_bytes(quote.stored_bytes)} "
        f"with redundancy{', sealed' if offer.sealed else ''}){readers}{otherwise}",
        f"       rent {short_tokens(quote.rent)}, fee "
        f"{short_tokens(quote.fee)}, repair reserve {short_tokens(quote.reserve)} (refunded if unused)",
        f"       current price {short_tokens(price_per_tib_month(offer.price))} per TiB for {month_text(offer.epoch_ms)}; "
        f"{short_tokens(quote.total)} from your account",
    ]


def _readers(private: bool | None) -> str:
    from dds.client.payment.offers import readers_text

    return "" if private is None else f"; {readers_text(private)}"


def paid(payment: Payment, until: str | None = None, *, is_logged: bool = False) -> str:
    """What left the account, and the date. `until`: from `puts_until`; by default the prepaid date, as a lower bound."""
    from dds.client.objects.stored_until import at_least_text
    from dds.client.receipts import cost_text

    if until is None and payment.until_ms:
        until = at_least_text(payment.until_ms)
    parts = []
    if cost := cost_text(payment):
        parts.append(f"paid {cost}")
    elif not is_logged:
        parts.append("nothing more to pay")
    if until:
        parts.append(f"stored until {until}")
    if is_logged:
        parts.append("it is in the append log, and pays its own rent once packed")
    return "; ".join(parts)


def payment_notes(payment: Payment | None, notes: Sequence[str]) -> list[str]:
    """The lines of a result's notes, including the payment's effect on other objects."""
    effect = getattr(payment, "shortens_others", "")  # a daemon's message lacks it
    return [f"note: {note}" for note in dict.fromkeys(map(_in_plain_words, [*notes, effect])) if note]


def _in_plain_words(note: str) -> str:
    """The text of a relaxed spread rule is part of the ledger's history, so it is reworded only here."""
    from dds.placement.selection import FATAL_BEND, described_bends

    for bend in described_bends([note]):
        risk = ", and losing it loses the data" if note.endswith(FATAL_BEND) else ""
        return f"the network has few {bend.rule}s, so one was chosen for {bend.worst} fragments of a segment{risk}"
    return note


def _brief(notes: Sequence[str]) -> list[str]:
    """Leave out what led to the safety that a summary states."""
    from dds.client.write.class_choice import NARROWED_NOTE, SMALL_NOTE
    from dds.client.write.put_segments import REPLACED
    from dds.placement.selection import described_bends

    return [
        NARROWED_NOTE if note.startswith(NARROWED_NOTE) else note
        for note in notes
        if not (note.startswith(SMALL_NOTE) or REPLACED in note or described_bends([note]))
    ]


def _here_only(result: PutResult) -> list[str]:
    """The summary of a put that only the home's daemon has so far."""
    from dds.runtime.dates import date_text

    who = "those with its key" if result.private else "anyone"
    readers = f"{who} can read it while the daemon runs"
    if not result.origin_reachable:
        readers = f"{who} can read it after the upload, because the daemon is not known to be reachable"
    when = "uploading now" if result.sent_by_ms is None else f"queued for upload by {date_text(result.sent_by_ms)}"
    return [
        f"saved {human_bytes(result.content_bytes)} on this machine only; {readers}",
        f"not on the network yet: {when}; to upload now and wait, run: dds daemon send",
    ]


def summary(result: PutResult, *, verbose: bool = False, until: str | None = None) -> list[str]:
    """Size, durability, and cost with the end date, one line each; then details and notes."""
    own = [each for each in result.notes if each not in result.degraded]  # those are warnings
    notes = payment_notes(result.payment, own if verbose else _brief(own))
    if not result.on_network:
        return [*_here_only(result), *notes]
    files = f"{counted(result.files, 'file')}, " if result.kind == "directory" else ""
    reused = ""
    if result.reused_bytes:
        reused = f" ({human_bytes(result.reused_bytes) if result.encoded_bytes else 'all of it'} was already on the network)"
    lines = [f"stored {files}{human_bytes(result.content_bytes)} in {result.seconds:.1f} s{reused}{_readers(result.private)}"]
    if result.nodes:
        lines.append(_durability(result))
    if result.payment is not None:
        lines.append(paid(result.payment, until, is_logged=result.class_name == "log"))
    if result.unread_files:
        lines.append(f"did not read {counted(result.unread_files, 'file')} with unchanged size and times; --reread reads all")
    return [*lines, *(_details(result) if verbose else ()), *notes]


def _durability(result: PutResult) -> str:
    from dds.placement.selection import FATAL_BEND, described_bends
    from dds.protocol.safety import exception_text

    where = f"on {counted(result.nodes, 'node')} in {counted(result.regions, 'region')}"
    losses = result.stated_losses
    if losses is None:
        return where
    own = replace(result, links_losses_survived=None).stated_losses or 0
    if losses < 1 and own > 0:
        return f"{where}; the loss of one node can make the catalog unreadable. With its link, it survives any {own}"
    if losses < 1:
        return f"{where}; the loss of one node can destroy it"
    fatal = result.fatal_losses
    if fatal is None:  # a daemon's message has only the notes
        fatal = [bend.rule for bend in described_bends(note for note in result.notes if note.endswith(FATAL_BEND))]
    text = f"{where}; survives the loss of any {counted(losses, 'node')}{exception_text(fatal)}"
    return f"{text}. The catalog limits that; with its link, any {own}" if own > losses else text


def _details(result: PutResult) -> list[str]:
    from dds.protocol.nines import nines_text

    speed = f" at {human_bytes(int(result.sent_bytes / result.seconds))}/s" if result.seconds > 0 else ""
    lines = [
        f"class {result.class_name}, {counted(result.operators, 'operator')}; sent {human_bytes(result.sent_bytes)}{speed}"
    ]
    if result.nines is not None:
        lines.append(f"durability: {nines_text(result.nines)}")
    if result.encoded_bytes:
        times = result.encoded_bytes / max(1, result.dag_bytes - result.reused_bytes)
        lines.append(f"{human_bytes(result.encoded_bytes)} of fragments, including parity ({times:.2f} x the new data)")
    if own_bytes := result.reused_bytes - result.reused_from_others_bytes:
        lines.append(f"reused {human_bytes(own_bytes)} from your earlier puts")
    if result.reused_from_others_bytes:
        lines.append(f"reused {human_bytes(result.reused_from_others_bytes)} from another publisher, after verifying it")
    repeated = max(0, result.dag_bytes - result.unique_bytes)
    compressed = max(0, result.unique_bytes - result.reused_stored_bytes - result.stored_bytes)
    if repeated or compressed:
        lines.append(f"saved {human_bytes(repeated)} by deduplication, {human_bytes(compressed)} by compression")
    if (payment := result.payment) and result.class_name != "log":  # a post has no contract until it is packed
        segments = f"{counted(payment.segments, 'new segment')}, {payment.sponsored:,} reused"
        lines.append(f"contract {id_text(payment.contract)} pays for {segments}")
    return lines
