"""`dds s3`: serve the home's buckets through the S3 API, list, publish and repair them, and manage access keys."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from dds.apps.cli.admin.gateway import READ_LIMIT, HostOption, ProxyOption, RequestLogOption, browser_name, is_loopback
from dds.apps.cli.admin.server_setup import s3_setup, with_options_of, with_s3_file
from dds.apps.cli.common.asking import GiveUpOption, ask_yes
from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.session import Session, command, fields, group, with_client
from dds.apps.cli.content.auto_renew import parse_limit, set_limit
from dds.apps.cli.content.publish import run_publication
from dds.apps.cli.content.put import (
    ClassName,
    DegradedOption,
    MaxPriceOption,
    TermOption,
    parse_price_max,
    put_options,
    with_consent,
)
from dds.primitives.amounts import parse_duration_ms, parse_epochs
from dds.primitives.errors import DDSError, InputError, RemoteError, UnavailableError
from dds.primitives.money import AMOUNT_MAX, format_tokens, parse_tokens
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.buckets.repair import RepairReport
    from dds.client.buckets.usage import Usage
    from dds.client.objects.listing import ContentRow
    from dds.client.results import PutOptions
    from dds.client.session import ClientSession
    from dds.client.sites.sites import Publication
    from dds.s3.core.rights import AccessKey
    from dds.s3.keys import Keys

PORT: Final = 8090  # not the usual 9000, which PeerTube takes
REGION: Final = "us-east-1"

SAVE_WAIT_S: Final = 30.0  # for a running server to put a revocation on the network
SAVE_POLL_S: Final = 0.1
LINES_SHOWN_MAX: Final = 50  # per list in a repair's report; --json has all
LOOKUP_S: Final = 15.0  # for the names of the buckets

ClassOption = Annotated[ClassName, typer.Option("--class", help="Storage class, as for 'dds put'.")]
KOption = Annotated[int | None, typer.Option("-k", help="Data fragments per stripe (class custom).")]
MOption = Annotated[int | None, typer.Option("-m", help="Parity fragments per stripe (class custom).")]
NameArgument = Annotated[str, typer.Argument(metavar="NAME", help="The key's name or access key ID.")]


def app() -> typer.Typer:
    """The `s3` group."""
    made, keys = group("s3", "Serve encrypted buckets to S3 clients."), group("key", "Manage the S3 server's access keys.")
    command(made)(with_s3_file(run))
    command(made, "setup")(with_options_of(run, s3_setup(check_run_options)))
    command(made, "list")(list_buckets)
    command(made)(publish)
    command(made)(repair)
    command(keys)(add)
    command(keys, "list")(list_keys)
    command(keys)(show)
    command(keys)(revoke)
    made.add_typer(keys)
    return made


def _options(class_name: str, k: int | None, m: int | None, term: str, max_price: str) -> PutOptions:
    options = put_options(class_name, k, m, "fixed", "all", hidden=False, dedup="network")
    return replace(options, term=term, price_max=parse_price_max(max_price))


def _idle_ms(text: str) -> int | None:
    return None if text.lower() == "never" else parse_duration_ms(text)


def check_run_options(words: Sequence[str], saved: dict[str, object] | None = None) -> None:
    """Validate the options for a systemd unit, which would otherwise fail and restart forever.

    Raises:
        InputError
    """
    from typer.main import get_group

    try:
        given = get_group(app()).commands["run"].make_context("dds s3 run", list(words), default_map=saved).params
    except typer.TyperException as error:
        raise InputError(f"not options of 'dds s3 run': {getattr(error, 'format_message', error.__str__)()}") from None
    _options(given["class_name"], given["k"], given["m"], given["term"], given["max_price"])
    _idle_ms(given["abort_uploads_after"])
    parse_tokens(given["read_limit"])
    parse_limit(given["renew_limit"] or "0")
    if given["term"]:
        parse_epochs(given["term"], 1)
    if (log := given["request_log"]) and not (Path(log).is_absolute() and Path(log).parent.is_dir()):
        raise InputError(f"a unit cannot write its request log to {log}", hint="give an absolute path in an existing directory")


def run(
    session: Session,
    host: HostOption = "127.0.0.1",
    port: Annotated[int, typer.Option("--port", metavar="PORT", min=0, max=65535, help="0 picks a free port.")] = PORT,
    domain: Annotated[
        list[str] | None,
        typer.Option("--domain", metavar="NAME", help="A DNS name of this server; BUCKET.NAME then addresses a bucket."),
    ] = None,
    hide_keys: Annotated[
        bool, typer.Option("--hide-keys", help="Do not print the default key, for output that is logged.")
    ] = False,
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    class_name: ClassOption = "auto",
    k: KOption = None,
    m: MOption = None,
    read_only: Annotated[
        bool, typer.Option("--read-only", help="Serve reads as a replica, without stopping the server that writes.")
    ] = False,
    abort_uploads_after: Annotated[
        str, typer.Option(metavar="DURATION", help="Abort multipart uploads that get no part for this long; or 'never'.")
    ] = "7d",
    request_log: RequestLogOption = None,
    trusted_proxy: ProxyOption = None,
    read_limit: Annotated[
        str, typer.Option(metavar="AMOUNT", help="The most to pay for reads in any 30 days, in tokens; 0: only free reads.")
    ] = READ_LIMIT,
    renew_limit: Annotated[
        str,
        typer.Option(
            metavar="AMOUNT",
            help="Set the renewal budget, as 'dds renew --auto' does. Without any, one is set that grows with the data.",
        ),
    ] = "",
) -> None:
    """Serve the S3 API until interrupted.

    Prints the endpoint and the default access key. Storage is paid from the home's wallet without asking. Starting a second
    server with the same identity stops the first, unless it has --read-only. Options that are left out come from s3.toml.
    SIGHUP or SIGUSR2 restarts it with the present settings and release, without refusing a connection.
    """
    options = _options(class_name, k, m, term, max_price)
    idle_ms, read_units = _idle_ms(abort_uploads_after), parse_tokens(read_limit)
    renew_units = parse_limit(renew_limit) if renew_limit else None

    def warn(warning: str) -> None:
        if session.json:
            session.result({"warning": warning}, "")
        else:
            print(printable(f"warning: {warning}"), file=sys.stderr, flush=True)

    async def work(client: ClientSession) -> None:
        from dds.runtime.http_server import DRAIN_S
        from dds.runtime.proxies import LOOPBACK
        from dds.s3.hosting import Settings, hosting

        if client.network.purse is not None:
            client.network.purse.pay_up_to(read_units, client.network.now_ms)
        if renew_units is not None:
            try:
                await set_limit(session, client, renew_units)
            except (RemoteError, UnavailableError) as error:  # reads are served without the ledger
                warn(f"--renew-limit may not be in effect: {error.message}; run 'dds renew --auto {renew_limit}'")
        settings = Settings(host, (port,), domain or (), options, trusted_proxies=trusted_proxy or LOOPBACK, drain_s=DRAIN_S)
        settings = replace(settings, port=succession.port, predecessor=succession.predecessor)
        async with hosting(
            client, replace(settings, is_replica=read_only, upload_idle_ms=idle_ms, reads_on_demand=True)
        ) as hosted:
            endpoint, key = f"http://{browser_name(host)}:{hosted.port}", None if hide_keys else hosted.default_key
            data = {"endpoint": endpoint, "host": host, "port": hosted.port, "region": REGION}
            data |= {"access_key_id": key and key.id, "secret_access_key": key and key.secret, "read_limit": read_units}
            data["renew_limit"] = limit = hosted.store.renew_limit
            lines = [f"AWS_ENDPOINT_URL={endpoint}", f"AWS_DEFAULT_REGION={REGION}", *(_credentials(key) if key else ())]
            session.result(data, lines)
            session.say(f"serving the S3 API{' for reading only' if read_only else ''}; press Ctrl-C to stop")
            if client.network.configured_ledger() is not None:
                session.say(_paying_for_reads(read_units))
            if limit:
                most = "no monthly limit" if limit == AMOUNT_MAX else f"at most {format_tokens(limit)} a month"
                session.say(f"the ledger renews all you store, also offline: {most} (--renew-limit)")
            if hosted.store.is_writer and hosted.store.turn > 1:
                session.say("took over the existing buckets; any other server with this identity now stops")
            if not is_loopback(host):
                session.say("this is plain HTTP: put a TLS proxy in front of it unless you trust the network")
            if hosted.obstacle is None and not session.json and (first := await _first_to_end(client)):
                session.say(_stored_until(first))
            await succession.serve(hosted.gate, lambda: hosted.supervise(warn))

    from dds.protocol.buckets.errors import Fenced
    from dds.runtime.logs import logging_to_file
    from dds.runtime.services import UNIT_VARIABLE
    from dds.runtime.succession import Succession
    from dds.s3.server import REQUESTS_LOG

    succession = Succession(host, (port,))
    try:
        with succession, nullcontext() if request_log is None else logging_to_file(request_log, REQUESTS_LOG):
            with_client(session, work)
    except Fenced as error:
        if UNIT_VARIABLE not in os.environ:
            raise
        warn(error.message)  # status 0: after a restart by systemd the two servers would take over from each other for ever


async def _first_to_end(client: ClientSession) -> ContentRow | None:
    """Find the earliest end among the packs and the log, which all buckets share. None if there is none or it is unknown."""
    from dds.client.objects.stored_until import first_to_end

    try:
        return first_to_end(row for row in (await client.dates(summed=True)).values() if row.role.is_of_buckets)
    except DDSError:
        return None


def _stored_until(row: ContentRow) -> str:
    from dds.client.objects.stored_until import until_text
    from dds.storage.disk.clock import wall_clock_ms

    return f"the buckets are stored until {until_text(row, wall_clock_ms())}"


def _paying_for_reads(limit: int) -> str:
    if not limit:
        return "not paying for reads: they fail beyond the nodes' free allowance (--read-limit)"
    return f"paying for reads beyond the nodes' free allowance: at most {format_tokens(limit)} in any 30 days (--read-limit)"


def list_buckets(
    session: Session,
    uploads: Annotated[bool, typer.Option("--uploads", help="List the unfinished multipart uploads instead.")] = False,
) -> None:
    """List the buckets with their sizes, unfinished uploads and end date.

    A running server is not disturbed.
    """
    from dds.client.objects.stored_until import until_fields
    from dds.runtime.dates import date_text

    async def work(client: ClientSession) -> tuple[list[Usage], ContentRow | None]:
        from dds.client.buckets.store import open_store
        from dds.client.buckets.usage import usage_of

        async with open_store(client, read_only=True) as store:
            found = [usage_of(store, name) for name in store.buckets()]
        return found, await _first_to_end(client)

    found, first = with_client(session, work)
    if uploads:
        pairs = [(each.name, upload) for each in found for upload in each.uploads]
        rows = [
            (f"{name}/{each.key}", human_bytes(each.size_bytes), date_text(each.active_ms), each.id) for name, each in pairs
        ]
        text = table(("key", "size", "last part", "upload ID"), rows, right=(1,)) if rows else "no unfinished uploads"
    else:
        head = ("bucket", "objects", "size", "unfinished uploads")
        text = table(head, [*map(_usage_row, found)], right=(1, 2)) if found else "no buckets; 'dds s3 run' serves the S3 API"
        text += f"\n\n{_stored_until(first)}" if found and first else ""
    buckets = [{**fields(each), "uploads": [*map(fields, each.uploads)]} for each in found]
    session.result({"buckets": buckets, **until_fields(first)}, text)


def _usage_row(usage: Usage) -> tuple[str, ...]:
    unfinished = human_bytes(sum(each.size_bytes for each in usage.uploads))
    uploads = f"{len(usage.uploads):,} ({unfinished})" if usage.uploads else "none"
    return usage.name, f"{usage.objects:,}", human_bytes(usage.size_bytes), uploads


def publish(
    session: Session,
    bucket: Annotated[str, typer.Argument(metavar="BUCKET", help="The bucket.")],
    name: Annotated[str, typer.Option("--name", metavar="NAME", help="Your name for the site. [default: the bucket's]")] = "",
    prefix: Annotated[str, typer.Option("--prefix", metavar="PREFIX", help="Publish only the keys below it, without it.")] = "",
    public_only: Annotated[bool, typer.Option("--public-only", help="Leave out objects that are not public.")] = False,
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    class_name: ClassOption = "auto",
    k: KOption = None,
    m: MOption = None,
    public: Annotated[bool, typer.Option("--public", help="Publish private objects too, without asking.")] = False,
    allow_degraded: DegradedOption = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without asking.")] = False,
) -> None:
    """Publish a snapshot of a bucket as a site.

    Stores an unencrypted copy that anyone can read, and prints its /ipns/ address. Asks first if any of the objects is not
    public-read. A running server is not disturbed. See also: dds site --help.
    """
    options = _options(class_name, k, m, term, max_price)
    if public and public_only:
        raise InputError("--public cannot be combined with --public-only", hint="remove one of the two options")
    options = replace(options, private=False if public else None)
    allow_degraded, confirm = with_consent(
        session, yes=yes, allow_degraded=allow_degraded, question="Publish it for anyone to read?", even_if_free=True
    )
    options = replace(options, allow_degraded=allow_degraded)

    async def work(client: ClientSession) -> Publication:
        from dds.client.buckets.publishing import files_of, publish_bucket
        from dds.client.buckets.store import open_store
        from dds.s3.calls.call import is_public

        async with open_store(client, read_only=True) as store:
            if (
                private := 0
                if public_only
                else sum(not is_public(store, bucket, *each) for each in files_of(store, bucket, prefix))
            ):
                _confirm_private(session, private, public=public)
            return await publish_bucket(
                client,
                store,
                bucket,
                name or bucket,
                prefix,
                include=lambda key, found: not public_only or is_public(store, bucket, key, found),
                options=options,
                confirm=confirm,
            )

    run_publication(session, work)


def _confirm_private(session: Session, count: int, *, public: bool) -> None:
    text = f"the site is an unencrypted copy that anyone can read, and includes {counted(count, 'object')} without public-read"
    if not public and (session.json or not sys.stdin.isatty()):
        raise InputError(text, hint="pass --public to publish everything, or --public-only to leave those out")
    session.say(f"warning: {text}")
    if not public:
        ask_yes(f"Publish {counted(count, 'private object')}?", abort=True)


def repair(
    session: Session,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only report what is missing and what would be lost.")] = False,
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    class_name: ClassOption = "auto",
    k: KOption = None,
    m: MOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Give up what is missing without asking.")] = False,
    give_up_unreachable: GiveUpOption = False,
) -> None:
    """Check the buckets, and make damaged ones writable again.

    Rebuilds their index from what can be read, and removes objects whose data is lost. Changes nothing while unreadable data
    may still exist. Stop the server first. The new index is paid from the home's wallet.
    """
    options = _options(class_name, k, m, term, max_price)

    def confirm(report: RepairReport) -> bool:
        if dry_run:
            return False
        for line in _damage_lines(report):
            session.say(line)
        if not yes and (session.json or not sys.stdin.isatty()):
            raise InputError("a repair gives up what is missing, for good", hint="pass --yes to repair, or --dry-run")
        return yes or ask_yes("Give up what is missing, even if its nodes come back?", abort=True)

    async def work(client: ClientSession) -> RepairReport:
        from dds.client.buckets.repair import repair_store

        return await repair_store(client, options=options, confirm=confirm, give_up_unreachable=give_up_unreachable)

    report = with_client(session, work)
    left = f"{counted(report.objects, 'object')}, {human_bytes(report.size_bytes)}"
    if report.is_repaired:
        lines = [f"repaired the buckets: {left}"]
    elif report.is_damaged:
        lines = [*_damage_lines(report), f"a repair would keep {left}"]
    else:
        lines = [
            f"the buckets are healthy: {left}",
            f"checked the log, the index and the holders of {counted(report.checked_packs, 'pack')}; object data was not read",
        ]
    data = {**fields(report), "lost_objects": [each._asdict() for each in report.lost_objects], "dry_run": dry_run}
    data |= {"damaged": report.is_damaged, "repaired": data.pop("is_repaired")}
    session.result(data, lines)


def _damage_lines(report: RepairReport) -> list[str]:
    def some(label: str, texts: Sequence[str]) -> list[str]:
        more = [f"{label}: {len(texts) - LINES_SHOWN_MAX:,} more; --json lists all"] if len(texts) > LINES_SHOWN_MAX else []
        return [*(f"{label}: {text}" for text in texts[:LINES_SHOWN_MAX]), *more]

    counts = (
        (report.lost_parts, f"lost: {counted(report.lost_parts, 'part')} of unfinished uploads"),
        (report.found_layers, f"found through the catalog: {counted(report.found_layers, 'layer')} of the index"),
        (report.corrected_rows, f"to correct: {counted(report.corrected_rows, 'record')} of the index"),
        (report.copied_bytes, f"to copy out of lost or expired packs: {human_bytes(report.copied_bytes)}"),
    )
    return [
        *some("missing", report.missing),
        *some("lost", [f"{each.bucket}/{each.key} ({human_bytes(each.size_bytes)})" for each in report.lost_objects]),
        *some("restored without its settings", [f"the bucket {name}" for name in report.restored_buckets]),
        *(text for count, text in counts if count),
    ]


def add(
    session: Session,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Your name for the key, such as the program that uses it.")],
    rights: Annotated[
        Literal["read", "write", "full"],
        typer.Option(help="read: get and list. write: also put and delete. full: also configure and delete buckets."),
    ] = "write",
    bucket: Annotated[
        list[str] | None, typer.Option("--bucket", metavar="BUCKET", help="Limit the key to this bucket; repeatable.")
    ] = None,
) -> None:
    """Create an access key and print it.

    Run it in the home of the server that writes, which accepts the key at once. Warns if a bucket does not exist.
    """
    from dds.s3.core.rights import Rights
    from dds.storage.disk.clock import wall_clock_ms

    key = _keys(session).add(name, Rights(rights), bucket or (), wall_clock_ms())
    missing = _missing_buckets(session, key.buckets) if key.buckets else []
    _print_key(session, key, missing_buckets=missing)
    if missing is None:
        session.say("warning: cannot check now whether the buckets exist")
    for each in missing or ():
        creator = "a key with more rights" if key.rights == Rights.READ else "this key"
        session.say(f"warning: there is no bucket named {each}; check the name, or create it with {creator}")


def _missing_buckets(session: Session, names: Sequence[str]) -> list[str] | None:
    """Return None if the network does not answer in time. Keys can be added anyway."""

    async def work(client: ClientSession) -> list[str]:
        import asyncio

        from dds.client.buckets.store import open_store
        from dds.protocol.buckets.frames import under
        from dds.wire.buckets import BUCKET

        async with asyncio.timeout(LOOKUP_S), open_store(client, read_only=True, preload=[under(BUCKET)]) as store:
            return sorted(set(names) - store.buckets().keys())

    try:
        return with_client(session, work)
    except DDSError, TimeoutError:
        return None


def list_keys(session: Session) -> None:
    """List the access keys, without their secrets."""
    keys = _keys(session).active()
    width = max((len(key.name) for key in keys), default=0)
    lines = [f"{key.name:<{width}}  {key.id}  {key.rights:<5}  {', '.join(key.buckets) or 'all buckets'}" for key in keys]
    if keys or session.json:
        session.result({"keys": [_fields(key) for key in keys]}, lines)
    else:
        session.say("no access keys; 'dds s3 run' creates one, or restores those of an earlier machine")


def show(session: Session, name: NameArgument) -> None:
    """Print an access key with its secret."""
    _print_key(session, _keys(session).named(name))


def revoke(session: Session, name: NameArgument) -> None:
    """Revoke an access key and the URLs that it has signed.

    Applies at once on this machine. If a server runs here, waits until it has saved the revocation on the network.
    """
    keys = _keys(session)
    key, deadline = keys.revoke(name), time.monotonic() + SAVE_WAIT_S
    while key.id in keys.unsaved() and keys.is_served() and time.monotonic() < deadline:
        time.sleep(SAVE_POLL_S)
    is_saved = key.id not in keys.unsaved()
    session.result({**_fields(key), "revoked": True, "on_network": is_saved}, f"revoked {key.name} ({key.id})")
    if not is_saved:
        todo = "if your server runs on another machine, revoke the key there; otherwise run 'dds s3 run' here to save it"
        todo = "keep the server here running until it has saved it" if keys.is_served() else todo
        raise UnavailableError("the network does not have this revocation yet, so other machines accept the key", hint=todo)


def _keys(session: Session) -> Keys:
    from dds.s3.keys import Keys

    return Keys(session.open_home())


def _fields(key: AccessKey) -> dict[str, object]:
    return {
        "name": key.name,
        "access_key_id": key.id,
        "rights": key.rights,
        "buckets": key.buckets,
        "created_ms": key.created_ms,
    }


def _credentials(key: AccessKey) -> list[str]:
    return [f"AWS_ACCESS_KEY_ID={key.id}", f"AWS_SECRET_ACCESS_KEY={key.secret}"]


def _print_key(session: Session, key: AccessKey, **more: object) -> None:
    session.result({**_fields(key), "secret_access_key": key.secret, **more}, _credentials(key))
