"""`dds gateway admit`, `block`, `refuse`, `users`, `import` and `repair`, and the options of `run` that limit uploads."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.asking import GiveUpOption, ask_yes
from dds.apps.cli.common.session import Session, progress_on, with_client
from dds.apps.cli.nodes import node_refuse
from dds.apps.cli.nodes.node_refuse import ItemsArgument, ListOption, RemoveOption, WhyOption
from dds.primitives.amounts import parse_size
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import DDSError, InputError
from dds.primitives.text import counted, printable
from dds.primitives.units import CID_BYTES, human_bytes

if TYPE_CHECKING:
    from dds.client.buckets.repair import RepairReport
    from dds.client.session import ClientSession
    from dds.protocol.buckets.frames import KeyRange
    from dds.protocol.uploads import Owners


class Uploaders(StrEnum):
    ANYONE = "anyone"
    LISTED = "listed"


UploadsOption = Annotated[
    Uploaders | None, typer.Option("--uploads", help="Store users' blobs and IPNS records at this home's expense.")
]
BlobOption = Annotated[str, typer.Option("--max-upload", metavar="SIZE", help="The largest blob. [default: 100MiB]")]
KeyQuotaOption = Annotated[str, typer.Option("--key-quota", metavar="SIZE", help="What one key may store. [default: 100MiB]")]
TotalQuotaOption = Annotated[
    str, typer.Option("--total-quota", metavar="SIZE", help="What all keys may store. [default: 10GiB]")
]
KeyRateOption = Annotated[
    int | None, typer.Option("--key-rate", metavar="N", min=1, help="Writes plus MiB a minute, for one key. [default: 120]")
]
TotalRateOption = Annotated[
    int | None, typer.Option("--total-rate", metavar="N", min=1, help="Writes plus MiB a minute, for all keys. [default: 6000]")
]
TypesOption = Annotated[
    list[str] | None,
    typer.Option("--allow-type", metavar="TYPE", help="Accept only these media types, as in image/*,video/mp4."),
]
Keys = Annotated[
    list[str], typer.Argument(metavar="KEY...", help="Nostr public keys (npub or hexadecimal), or addresses (k51…).")
]


def refuse(
    session: Session, items: ItemsArgument = None, remove: RemoveOption = False, show: ListOption = False, why: WhyOption = ""
) -> None:
    """Take content down: add it to the denylist of this home's gateway and node.

    An upload is also deleted for its owners and erased from the network, which --remove does not undo. To stop serving it
    and keep it stored, use 'dds node refuse'.
    """
    from dds.client.target_links import exact_item
    from dds.client.uploads.access import Decision, Decisions, still_served
    from dds.protocol.uploads import Access, keys_for

    node_refuse.refuse(session, items, remove, show, why)
    # Only what the operator has named exactly is erased: a stranger's site or directory can list anybody's upload.
    if contents := [item for item in map(exact_item, items or ()) if item and len(item) == CID_BYTES]:
        Decisions(session.open_home()).add(Decision([], Access.USUAL if remove else Access.BLOCKED, contents=contents))
        if remove:
            session.say("an upload that was erased is served only after it is uploaded again")
        else:
            session.say("a gateway that runs in this home with --uploads saves this on the network, and erases such an upload")
            digests = [each[-32:].hex() for each in contents if codec_of(CID(each)) == RAW]
            if digests and _warns(
                session, keys_for(digests), lambda rows: [still_served(rows, one, *digests) for one in digests]
            ):
                raise typer.Exit(1)


def _read(session: Session, only: Sequence[KeyRange], look: Callable[[Owners], list[str]]) -> list[str]:
    """What `look` finds in the records of this home's uploads, if it has any."""
    from dds.client.uploads.store import read_owners
    from dds.protocol.references import Role
    from dds.protocol.uploads import STORE_NAME

    async def work(client: ClientSession) -> list[str]:
        if not client.catalog.referred(Role.STORE_LOG, STORE_NAME):
            return []
        async with read_owners(client, or_without_ledger=True, only=only) as owners:
            return [*filter(None, look(owners))]

    return with_client(session, work) if session.open_home().catalog_file.exists() else []


def _warns(session: Session, only: Sequence[KeyRange], look: Callable[[Owners], list[str]]) -> bool:
    found = []
    try:
        found = _read(session, only, look)
    except DDSError as error:
        session.say(f"note: whether that covers all that you meant was not checked: {error.message}")
    for line in found:
        session.say(line)
    return bool(found)


def import_blobs(
    session: Session,
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="Files named by their SHA-256, in any subfolders.")],
    owners: Annotated[
        Path,
        typer.Option("--owners", metavar="FILE", help="Each blob's SHA-256 and its owner's key: CSV, JSON or Nostr events."),
    ],
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> None:
    """Store the blobs of another Blossom server as its users' uploads.

    Stop the gateway first. Quotas do not apply, and the home pays. Running it again continues an interrupted import.
    """
    from dds.gateway.importing import import_found, survey

    found = survey(folder, owners)
    for line in found.understood:
        session.say(line)
    for note in found.notes:
        session.say(f"note: {printable(note)}")
    session.say(
        f"{counted(len(found.blobs), 'blob')}, {human_bytes(found.size_bytes)}, will be public, and paid for by this home"
    )
    if not (yes or (not session.json and sys.stdin.isatty() and ask_yes("Import them?"))):
        raise InputError("nothing was imported", hint="pass --yes to confirm; 'dds plan --size SIZE' shows the cost")
    with progress_on(session) as report:
        done, skipped = with_client(session, lambda client: import_found(client, found, report))
    session.result(
        {"imported": done, "skipped": skipped, "notes": found.notes, "understood": found.understood},
        f"imported {counted(done, 'blob')}",
    )
    for line in skipped:
        session.say(f"skipped: {printable(line)}")
    if skipped:
        raise typer.Exit(1)


def admit(
    session: Session,
    keys: Keys,
    quota: Annotated[str, typer.Option(metavar="SIZE", help="What each may store, in place of --key-quota.")] = "",
) -> None:
    """Admit or unblock keys at a gateway, or change their quota."""
    _decide(session, keys, "admitted", parse_size(quota) if quota else None, deletes=False)


def block(
    session: Session,
    keys: Keys,
    delete: Annotated[bool, typer.Option("--delete", help="Also erase everything that they have stored.")] = False,
) -> None:
    """Refuse further uploads from keys. They can still delete their own."""
    _decide(session, keys, "blocked", None, deletes=delete)


def _decide(session: Session, words: list[str], access: str, bytes_max: int | None, *, deletes: bool) -> None:
    from dds.client.uploads.access import SHORTENED, Decision, Decisions, parse_key
    from dds.protocol.buckets.frames import ALL_KEYS
    from dds.protocol.uploads import Access

    def left_out(owners: Owners) -> list[str]:
        behind = [(name, key) for name in names for key in owners.keys_behind(name) if key not in keys]
        return [
            f"left out: {key} has the feed of {name}, but has not signed for it; to include it, give it too"
            for name, key in behind
        ]

    words = [_completed(session, word) if SHORTENED.fullmatch(word) else word for word in words]
    keys, home = list(dict.fromkeys(map(parse_key, words))), session.open_home()
    home.client_config()  # fails with its hint if this is not a home
    names = [key for key in keys if key.startswith("k")]
    Decisions(home).add(Decision(keys, Access(access), bytes_max, deletes and not names))
    is_partial = bool(names) and _warns(session, [ALL_KEYS], left_out)
    if deletes and names:  # only now, because it drops the records that lead to their feeds
        Decisions(home).add(Decision(keys, Access(access), bytes_max, deletes))
    session.result({"keys": keys, "access": access}, [f"{access}: {key}" for key in keys])
    session.say(f"this applies only to a gateway that runs in {home.root} with --uploads, within seconds or when it starts")
    if is_partial and deletes:
        raise typer.Exit(1)


def _completed(session: Session, ending: str) -> str:
    from dds.client.uploads.access import keys_ending
    from dds.protocol.uploads import USER_KEYS

    if len(found := _read(session, USER_KEYS, lambda owners: keys_ending(owners, ending))) != 1:
        raise InputError(f"{counted(len(found), 'key')} end with {ending}", hint="give the whole key, from: dds gateway users")
    return found[0]


def users(session: Session) -> None:
    """List the keys that have uploaded, or are admitted or blocked, largest first."""

    async def work(client: ClientSession) -> None:
        from dds.client.uploads.access import Decisions
        from dds.client.uploads.store import read_owners
        from dds.protocol.uploads import USER_KEYS

        waiting = len(Decisions(client.home).waiting())
        async with read_owners(client, or_without_ledger=True, only=USER_KEYS) as owners:
            found, total = sorted(owners.users(), key=lambda each: -each[1].used_bytes), owners.total()
        rows, lines = [], []
        for key, user in found:
            usage = {"objects": user.objects, "used_bytes": user.used_bytes, "quota_bytes": user.bytes_max}
            rows.append({"key": key, "access": user.access.value, **usage})
            quota = "" if user.bytes_max is None else f" of {human_bytes(user.bytes_max)}"
            lines.append(f"{key:64}  {user.access:8}  {counted(user.objects, 'object')}, {human_bytes(user.used_bytes)}{quota}")
        session.result({"users": rows, "objects": total.objects, "used_bytes": total.used_bytes, "waiting": waiting}, lines)
        session.say(f"{counted(len(rows), 'key')} with {counted(total.objects, 'object')}, {human_bytes(total.used_bytes)}")
        if waiting:
            session.say(
                f"not shown: {counted(waiting, 'change')} that no gateway has applied; run: dds gateway run --uploads listed"
            )

    with_client(session, work)


def repair(
    session: Session,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only report what is missing.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Give up what is missing without asking.")] = False,
    give_up_unreachable: GiveUpOption = False,
) -> None:
    """Check and repair the records of who owns which upload.

    Uploads stay stored. Lost records of owners, deletions, and admitted or blocked keys are given up for good. Changes nothing
    while unreadable records may still exist. Stop the gateway first.
    """
    from dds.client.uploads.store import repair_owners

    def confirm(report: RepairReport) -> bool:
        if dry_run:
            return False
        for each in report.missing:
            session.say(f"missing: {each}")
        if not yes and (session.json or not sys.stdin.isatty()):
            raise InputError("a repair gives up what is missing, for good", hint="pass --yes to repair, or --dry-run")
        return yes or ask_yes("Give up what is missing, even if its nodes come back?", abort=True)

    report = with_client(session, lambda client: repair_owners(client, confirm, give_up_unreachable=give_up_unreachable))
    state = "repaired" if report.is_repaired else "damaged" if report.is_damaged else "healthy"
    data = {"missing": report.missing, "damaged": report.is_damaged, "repaired": report.is_repaired, "dry_run": dry_run}
    data |= {"checked_layers": report.checked_layers, "checked_commits": report.checked_commits}
    covered = f"{counted(report.checked_layers, 'index layer')} and {counted(report.checked_commits, 'commit')} in the log"
    lines = [f"the records of uploads are {state}", *(f"missing: {each}" for each in report.missing if dry_run)]
    session.result(data, [*lines, f"checked {covered}, but not the uploads themselves"])
    if report.is_repaired:
        session.say("check which keys are admitted and blocked: dds gateway users")
