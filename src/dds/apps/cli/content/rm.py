"""`dds rm`: stop paying for objects and remove them from this home's catalog. Local files are never touched."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.ends_notice import contents_text
from dds.apps.cli.common.links import refresh_catalog, span_of, typed_names
from dds.apps.cli.common.session import Session, command, command_hint, progress_on, with_client
from dds.apps.cli.content.compact import compaction_json, show_quote, summary
from dds.apps.cli.content.own_contents import (
    ContentsArgument,
    given_names,
    histories_among,
    named_sites,
    own_contents,
    with_sites,
)
from dds.client import name_uses
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.text import counted, printable, valid_name

if TYPE_CHECKING:
    from dds.client.objects.removal import Erasure, RemovalPlan
    from dds.client.own_names import Which
    from dds.client.session import ClientSession
    from dds.client.takedowns import Erasable


def register(app: typer.Typer) -> None:
    command(app)(rm)


def rm(
    session: Session,
    contents: ContentsArgument = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Remove a site's live version or address, data of buckets, or users' uploads, too.")
    ] = False,
    erase: Annotated[
        bool, typer.Option("--erase", help="Also purge their bytes from the nodes' disks, by a printed date.")
    ] = False,
    name: Annotated[
        str | None, typer.Option("--name", metavar="NAME", help="Remove only this name of the given ContentIDs.")
    ] = None,
    at: Annotated[str | None, typer.Option("--at", metavar="TIME", help="Remove only a name's version of that time.")] = None,
    all_versions: Annotated[
        bool, typer.Option("--all-versions", help="Remove every version of a name. --yes alone never does.")
    ] = False,
) -> None:
    """Take objects offline, and stop paying for them.

    Local files are not touched. Copies that others have downloaded or pay for remain. Objects that are stored together
    with it are repacked if that saves more than it costs. The name of a site stands for its address and all its versions.
    Content that is also a version of a site or a user's upload stays stored for them.

    A name removes only that name: content that you also put under another one stays. A ContentID removes all its names.
    A name with several versions needs --at or --all-versions, unless you confirm the removal of all at a terminal.

    Nodes and this home's gateway stop serving it at once, edges within a minute, and other gateways within 10 minutes. For two
    weeks it stays paid, and 'dds restore' brings it back. --erase also purges it, even after an earlier removal. It takes any
    link, and a name then covers its removed versions too.
    """
    if not contents:
        raise InputError("no object to remove was given", hint="list your objects with: dds list")
    if at is not None and all_versions:
        raise InputError("--at selects one version", hint="give either --at or --all-versions")
    from dds.client.own_names import Which

    contents = typed_names(session, contents, name_uses.REMOVE, at)
    is_asking = not (yes or session.json) and sys.stdin.isatty()
    which = Which(span_of(at), all_versions or is_asking, "pass --all-versions, or --at TIME for one")
    try:
        listed = None if erase else _listed(session, contents, which)
    except InputError:
        _refuse_paths(session, [text for text in contents if "/" in text.rstrip("/")])
        raise

    def confirm(plan: RemovalPlan) -> bool:
        for line in describe(plan, erase=erase, verbose=session.verbose):
            session.say(line)
        if not yes:  # otherwise the result says it
            _show_readable(session, plan)
        return yes or (is_asking and ask_yes("Erase it?" if erase else "Remove it?"))

    async def work(client: ClientSession) -> RemovalPlan:
        from dds.apps.cli.common.targets import targets_of
        from dds.client.removing import remove
        from dds.protocol.references import Role

        found = listed or await targets_of(client).to_erase(contents, which)
        names = found.names if name is None else {cid: {valid_name(name).rstrip("/")} for cid in found.contents}
        with progress_on(session) as report:
            return await remove(
                client,
                found.contents,
                how_to_force="pass --force",
                force=list(Role) if force else (),
                sites=found.sites,
                names=names,
                warn=lambda harm: session.say(f"warning: {harm}"),
                confirm=confirm,
                confirm_repack=lambda plan: show_quote(session, plan),
                progress=report,
                erase=erase,
                earlier=found.earlier,
                repeats=found.repeats,
            )

    plan = with_client(session, work)
    data = {
        "removed": [cid_text(note.cid) for note in plan.contents],
        "removed_names": {cid_text(cid): list(each) for cid, each in plan.names.items()},
        "warnings": list(plan.warnings),
        "segments": plan.segments,
        "shared_segments": plan.shared,
        "kept_for": {cid_text(cid): [each.name for each in left] for cid, left in plan.staying.items()},
        "segments_of_other_homes": plan.elsewhere,
        "refund": plan.refund,
        "refund_to_account": plan.refund_to_account,
        "refund_from": plan.refund_from,
        "unread": plan.unread,
        "compaction": None if plan.compaction is None else compaction_json(plan.compaction),
        "undo": _undo_command(session, plan, contents if at is None else ()),
        "restorable_until_ms": plan.restorable_until_ms,
        "still_readable": {cid_text(cid): why for cid, why in (plan.readable.readable if plan.readable else {}).items()},
    }
    if plan.erasure is not None:
        _show_erasure(session, data, plan, plan.erasure)
        return
    session.result(data, "\n".join(f"removed {cid_text(cid)}  {printable(each)}" for cid, each in _removed_names(plan).items()))
    _show_readable(session, plan)
    _show_undo(session, data, plan)
    if plan.shared:
        from dds.protocol.erasure import PURGE_AFTER_MS
        from dds.runtime.dates import date_text
        from dds.storage.disk.clock import wall_clock_ms

        purge = command_hint("compact --purge", session)
        session.say(
            f"note: nodes keep its bytes with those of other objects; from {date_text(wall_clock_ms() + PURGE_AFTER_MS)} on, "
            f"the daemon or your next command repacks them. To do that now, run: {purge}"
        )
    if plan.compaction is not None:
        if plan.compaction.segments_before:
            session.say(summary(plan.compaction, "repacked"))
        for problem in plan.compaction.problems:
            session.say(f"note: not compacted: {problem}; see: {command_hint('compact', session)}")


def _refuse_paths(session: Session, texts: Sequence[str]) -> None:
    from dds.client.takedowns import Targets

    if texts:
        with_client(replace(session, quiet=True), lambda client: Targets(client).refuse_paths(texts))


def _listed(session: Session, texts: Sequence[str], which: Which) -> Erasable:
    from dds.client.takedowns import Erasable, with_versions
    from dds.storage.client_state.catalog import Catalog

    refresh_catalog(session)  # another home may have added a version
    parts = with_sites(session, texts, old_versions=True)
    histories = histories_among(session, parts)
    others = [text for text in parts if text not in histories]
    if others:
        which.require_no_time(others[0])
    found = Erasable(own_contents(session, others, refresh=False), named_sites(session, texts), given_names(session, others))
    with Catalog(session.open_home().catalog_file) as catalog:
        return with_versions(found, catalog, histories.values(), which)


def _undo_command(session: Session, plan: RemovalPlan, given: Sequence[str]) -> str | None:
    """Name each object as the user did, or else by its ContentID. A time would select later removals too."""
    import shlex

    from dds.protocol.references import Role
    from dds.protocol.restoring import reference_of, site_of

    if not plan.restorable:
        return None
    typed = {each.rstrip("/") for each in given if each == printable(each) and not each.startswith("-")}
    whole_sites = {site_of(each) for each in plan.restorable if reference_of(each).role == Role.ADDRESS}
    typed |= {each for each in whole_sites if not each.startswith("-")}
    names = ((site_of(each) or each.entry.name, cid_text(CID(each.content))) for each in plan.restorable)
    words = [*dict.fromkeys(name if name in typed else content for name, content in names)]
    erased = ["--erased"] * any(each.is_erased for each in plan.restorable)
    return command_hint(shlex.join(["restore", *words, *erased]), session)


def _show_readable(session: Session, plan: RemovalPlan) -> None:
    from dds.client.receipts import readable_text

    if text := readable_text(plan):
        session.say(printable(text))


def _show_undo(session: Session, data: Mapping[str, object], plan: RemovalPlan) -> None:
    from dds.runtime.dates import date_text

    if data["undo"]:
        until = "" if plan.restorable_until_ms is None else f" until {date_text(plan.restorable_until_ms)}"
        session.say(f"to undo this{until}, run: {data['undo']}")


def _removed_names(plan: RemovalPlan) -> dict[CID, str]:
    return {note.cid: ", ".join(plan.names.get(note.cid) or [note.name]) for note in plan.contents}


def _show_erasure(session: Session, data: Mapping[str, object], plan: RemovalPlan, erasure: Erasure) -> None:
    from dds.runtime.dates import date_text

    names, date_ms = _removed_names(plan), erasure.gone_by_ms
    erased = {"erased": [*map(cid_text, erasure.withdrawn)], "gone_by_ms": date_ms, "purge_by_ms": erasure.purge_by_ms}
    staying = {line.partition(":")[0] for line in erasure.staying}
    gone = {cid for cid in erasure.withdrawn if cid_text(cid) not in staying}
    lines = [
        f"{'erased' if cid in gone else 'removed'} {cid_text(cid)}  {printable(names.get(cid, ''))}".rstrip()
        for cid in dict.fromkeys([*names, *erasure.withdrawn])
    ]
    session.result({**data, **erased, "staying": erasure.staying, "problems": erasure.problems}, lines)
    if date_ms is not None:
        session.say(
            f"other gateways and caches stop serving it within minutes; its bytes leave the disks by {date_text(date_ms)}"
        )
    if erasure.purge_by_ms is not None:
        session.say(
            "note: it is stored with other objects, which the daemon or a command repacks in an hour or later. The date holds "
            f"if one runs in this home by {date_text(erasure.purge_by_ms)}. To do it now, run: "
            + command_hint("compact --purge", session)
        )
    _show_undo(session, data, plan)
    for line in erasure.staying:
        session.say(f"note: {printable(line)}")
    if erasure.problems:
        again = " ".join(map(cid_text, dict.fromkeys([*names, *erasure.withdrawn]))) or "CONTENTID"
        hint = f"the daemon or a later command goes on with it; or run: {command_hint(f'rm --erase {again}', session)}"
        raise UnavailableError(f"the erasure is not finished: {'; '.join(erasure.problems)}", hint=hint)


def describe(plan: RemovalPlan, *, erase: bool = False, verbose: bool = False) -> list[str]:
    """What will happen, one fact per line."""
    from dds.client.receipts import refund_text, removal_effects

    lines = [f"{contents_text(len(plan.contents))} will be removed; local files are not touched"]
    if erase:
        lines = lines if plan.contents else ["it is not in this home's list; whatever your key has stored of it will be erased"]
        lines.append("nodes will stop serving your copy at once; others' copies are not affected")
    lines += map(printable, [*removal_effects(plan, erase=erase), *plan.notes])
    if verbose and (plan.segments or plan.shared):
        lines.append(f"rent ends for {segments_text(plan.segments)}, and goes on for {segments_text(plan.shared)}")
    if refund := refund_text(plan):
        lines.append(f"refund: about {refund}")
    if verbose and plan.refund > plan.refund_to_account:
        lines += [f"to take it out of escrow then, run: dds contract withdraw {name} all" for name in plan.contracts]
    return [*lines, *(f"warning: {printable(each)}" for each in plan.warnings)]


def segments_text(count: int) -> str:
    return counted(count, "segment")
