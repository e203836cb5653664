"""Parses ContentIDs as people give them: pasted links, and paths that can be read in two ways."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from dds.apps.cli.common.session import Session, command_hint, run_async, with_client
from dds.client.links import Link, parse_link
from dds.client.name_uses import Use
from dds.client.named_links import find_name
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, NoEntryError
from dds.primitives.text import valid_name

if TYPE_CHECKING:
    from dds.client.own_names import Named, NamedVersion
    from dds.client.payment.read_quoter import ReadConsent
    from dds.client.session import ClientSession
    from dds.primitives.time_span import Span
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.homes.home import Home

AT_HELP: Final = "Use a name's version of that time: a date from 'dds versions', 'yesterday 18:00' or '3 days ago'."


def find_link(
    session: Session, text: str, below: str = "", *, at: str | None = None, consent: Callable[[], ReadConsent] | None = None
) -> Link:
    """Resolve a link or a name of this home's, or the path `below` it. If the path is ambiguous, the first reading that exists
    is used, and the user is told if that is not the most literal one. `at`: the time of a name's version. `consent`:
    to pay for the read that checks an upload's SHA-256; it is called only then, because it loads the payment modules.

    Raises:
        InputError: it names no content, or there is nothing at the path.
    """
    link, when, not_a_link = None, span_of(at), None
    if when is None:
        try:
            link = parse_link(followed(session, text, consent))
        except InputError as error:
            not_a_link = error
    if link is None:
        from dds.client.typed_names import is_word

        named, path = find_named(session, text, not_a_link, is_refreshed=is_word(text))  # by `typed_name`
        link = Link(chosen_version(session, named, when).content, path, filename=named.file_name(path))
    paths = [join_path(path, below) for path in link.paths]
    path = paths[0] if len(paths) == 1 else run_async(_first_path(session, link, paths), verbose=session.verbose)
    if path != paths[0]:
        session.say(f"{paths[0]!r} does not exist; using {path or '/'!r}")
    return Link(link.cid, path, filename="" if below else link.filename, spelled=link.spelled, key=link.key)


def refresh_catalog(session: Session) -> None:
    """Synchronize before names are looked up. If the network does not answer, the command uses the local catalog."""
    from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode

    home = session.open_home()
    if catalog_mode(home) == CatalogMode.UNSET and home.identity_file.exists() and home.config_file.exists():
        with suppress(DDSError):  # the command reports a damaged key or configuration
            run_async(_look_for_catalog(home), verbose=session.verbose)
    if not catalog_mode(home).is_on:
        return
    try:
        notes = with_client(replace(session, quiet=True), lambda client: client.refresh_catalog(to_list=True))
    except DDSError:
        if catalog_mode(home) == CatalogMode.RESTORING:
            raise
        return
    for note in notes:
        session.say(f"note: {note}")


async def _look_for_catalog(home: Home) -> None:
    """It needs only the ledger, so a home without a catalog on the network looks up its names without any node."""
    if not (config := home.client_config()).ledger:
        return
    from dds.client.replicated.heads.keys import derive_key
    from dds.client.stores.catalog.finding import look_for_catalog
    from dds.client.stores.catalog.reading import LABEL
    from dds.ledger_client.client import open_ledger

    async with open_ledger(config.ledger_access, network=config.network) as ledger:
        await look_for_catalog(home, derive_key(home.identity(), config.network, LABEL), ledger)


def span_of(text: str | None) -> Span | None:
    """Parse the value of an option that takes a time."""
    if text is None:
        return None
    from dds.runtime.time_parsing import parse_span
    from dds.storage.disk.clock import wall_clock_ms

    return parse_span(text, wall_clock_ms())


def find_named(
    session: Session, text: str, unknown: InputError | None = None, *, is_refreshed: bool = False
) -> tuple[Named, str]:
    """Resolve NAME/PATH to the versions of a history or a site, and the path. Only a site needs the network.

    Raises:
        InputError: it is a ContentID, or the name is ambiguous. If it is unknown, that is `unknown`.
    """
    from dds.client.own_names import look_up_path, require_not_removed, site_in, split_name, without_versions
    from dds.storage.homes.home import Home, home_path

    is_site = find_name(text) is not None
    if not (is_site or is_link(text)) and split_name(text)[0]:
        if not is_refreshed:
            with suppress(DDSError):
                refresh_catalog(session)
        with _local_catalog(session) as catalog:
            if catalog is not None and (own := look_up_path(catalog, text)):
                return own
            is_site = catalog is not None and site_in(catalog, text) is not None
    if is_site:
        from dds.client.versions import find_version

        if found := with_client(replace(session, quiet=True), lambda client: find_version(client, text)):
            return found.named, found.path
    with _local_catalog(session) as catalog:
        if catalog is not None:
            require_not_removed(catalog, text, lambda words: command_hint(words, session))
    error = unknown or without_versions(text)
    if not (is_link(text) or Home(home_path(session.home)).config_file.exists()):  # as on a new machine
        error.hint = (
            f"{error.hint}. This home has no network yet, and so no names: join one with 'dds network join INVITATION', "
            "or bring your own home back with 'dds key restore FILE'"
        )
    raise error


def typed_names(session: Session, texts: Sequence[str] | None, use: Use, at: str | None = None) -> list[str]:
    """Turn local paths into names. A command calls this once, before any other lookup. Raises as `stored_name`."""
    from dds.client.typed_names import exists_locally, is_local_path, is_word, stored_name

    if any(is_local_path(each) or (is_word(each) and exists_locally(each)) for each in texts or ()) or (
        (use.is_final or use.is_for_one_version) and any(map(is_word, texts or ()))
    ):
        with suppress(DDSError):
            refresh_catalog(session)  # another home may have added a namesake or a source
    with _local_catalog(session) as catalog:
        return [each if catalog is None else stored_name(catalog, each, use, span_of(at)) for each in texts or ()]


def typed_name(session: Session, text: str, use: Use, at: str | None = None) -> str:
    """As `typed_names`. A link needs no catalog."""
    return text if is_link(text) and not text.startswith(".") else typed_names(session, [text], use, at)[0]


def is_link(text: str) -> bool:
    with suppress(InputError):
        parse_link(text)
        return True
    return False


def local_named(session: Session, name: str) -> Named | None:
    """Look a name up without the network. Raises InputError if it is ambiguous."""
    from dds.client.own_names import look_up

    with _local_catalog(session) as catalog:
        return None if catalog is None else look_up(catalog, valid_name(name).rstrip("/"))


def chosen_version(session: Session, named: Named, when: Span | None) -> NamedVersion:
    """Select a version, and tell the user which, and whether it is suspicious."""
    version = named.at(when)
    if when is not None or (len(named.versions) > 1 and not named.is_site):
        which = "newest" if version is named.versions[0] else "earlier"
        session.say(f"using the {which} version of {named.label}, from {named.time_text(version)}: {cid_text(version.content)}")
    if (label := named.source_label(version)) and (source := named.source_of(version)):
        from dds.protocol.histories import source_text

        others = command_hint(named.command("versions").removeprefix("dds "), session)
        replace(session, quiet=False).say(f"note: this version is from {source_text(source)} ({label}); for others: {others}")
    if warning := named.warning(version):
        replace(session, quiet=False).say(f"warning: {warning}")
    return version


@contextmanager
def pointing_to_versions(session: Session, text: str, below: str = "") -> Iterator[None]:
    """If the block does not find the path of NAME/PATH, say how to search the other versions."""
    try:
        yield
    except NoEntryError as error:
        from dds.client.own_names import split_name

        name, path = split_name(text)
        if (named := local_named(session, name)) is None or len(named.versions) == 1:
            raise
        search = command_hint(named.command("versions", join_path(path, below)).removeprefix("dds "), session)
        raise NoEntryError(error.message, hint=f"if it was deleted, this finds the versions that have it: {search}") from None


@contextmanager
def _local_catalog(session: Session) -> Iterator[Catalog | None]:
    """None if the home has none that can be opened; the caller's own error then says more."""
    from dds.storage.client_state.catalog import Catalog

    with ExitStack() as stack:
        catalog = None
        with suppress(DDSError):
            if (path := session.open_home().catalog_file).exists():
                catalog = stack.enter_context(Catalog(path))
        yield catalog


def objects_named(session: Session, text: str) -> list[CID]:
    """List the objects with this name in the home's catalog, newest first, without using the network."""
    name = text.rstrip("/")
    with _local_catalog(session) as catalog:
        return [note.cid for note in catalog.called(name)] if catalog is not None and name and name.isprintable() else []


def resolved(session: Session, text: str) -> str:
    """Replace a site's address in a link with its current ContentID. Other text is returned unchanged."""
    named = find_name(text)
    if named is None:
        return text
    return with_client(replace(session, quiet=True), lambda client: client.heads.names.follow(named))


def followed(session: Session, text: str, consent: Callable[[], ReadConsent] | None = None) -> str:
    """As `resolved`, and also for an upload's SHA-256 and a domain, unless the text begins with a name of this home's.
    Not for removals: anybody's domain can lead to this home's content.
    """
    if is_link(text):
        return resolved(session, text)
    from dds.client.target_links import to_look_up

    link = to_look_up(text)
    if link is None or _begins_with_name(session, text):
        return resolved(session, text)
    from dds.client.link_lookup import Domains, LinkLookup
    from dds.storage.homes.home import Home, home_path

    if link.address:  # a mistyped link gets its error without a network
        return resolved(session, run_async(Domains(Home(home_path(session.home))).follow(text), verbose=session.verbose))

    async def follow(client: ClientSession) -> str:
        lookup = LinkLookup(client)
        return await lookup.follow(text) if consent is None else (await lookup.follow_paying(text, consent()))[0]

    return with_client(replace(session, quiet=True), follow)


def _begins_with_name(session: Session, text: str) -> bool:
    from dds.client.own_names import site_in, split_name

    if not (name := split_name(text)[0]):
        return False
    with suppress(DDSError):
        refresh_catalog(session)
    with _local_catalog(session) as catalog:
        return catalog is not None and bool(catalog.called(name) or catalog.histories.named(name) or site_in(catalog, text))


async def _first_path(session: Session, link: Link, paths: list[str]) -> str:
    home = session.open_home()
    home.client_config()  # fails with its hint before anything heavy is imported
    from dds.client.session import open_client

    client: ClientSession
    async with open_client(home) as client:
        return await client.first_path(link.cid, paths, link.key or client.keys.key_of)


def split_content(text: str, path: str = "") -> tuple[CID, str]:
    """`CONTENTID/a/b` and `--path c` -> the ContentID and `a/b/c`; empty and `.` parts are dropped.

    Raises:
        InputError: not a ContentID, or a path with `..`.
    """
    link = parse_link(text)
    return link.cid, join_path(link.path, path)


def whole_content(text: str) -> CID:
    """
    Raises:
        InputError: it is not a ContentID, or has a path.
    """
    cid, path = split_content(text)
    if path:
        raise InputError("this command takes a ContentID without a path", hint=f"use {cid_text(cid)} for the whole object")
    return cid


def join_path(path: str, below: str) -> str:
    """
    Raises:
        InputError: it has `..` in it.
    """
    parts = [part for part in f"{path}/{below}".split("/") if part not in ("", ".")]
    if ".." in parts:
        raise InputError("a path inside content cannot contain '..'")
    return "/".join(parts)
