"""The commands of `dds key` for working keys. client/keys has the rules."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.asking import GiveUpOption, ask_yes
from dds.apps.cli.common.further_keys import sync_further_keys
from dds.apps.cli.common.ledger_session import YesOption, confirm, with_ledger
from dds.apps.cli.common.ledger_text import epoch_date, table
from dds.apps.cli.common.root_key import BackupOption, PassphraseOption, root_key
from dds.apps.cli.common.session import Session, command_hint, run_async
from dds.primitives.errors import ConfigError, DDSError, InputError
from dds.primitives.ids import account_text
from dds.primitives.money import parse_tokens, short_tokens
from dds.primitives.text import counted, printable
from dds.storage.disk.fileops import write_atomic

if TYPE_CHECKING:
    from dds.client.keys.plan import Plan
    from dds.client.keys.procedure import Options, Outcome
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import Home

DIFFERENCES_SHOWN_MAX: Final = 50
DIFFERENCES_FILE: Final = "differences.txt"  # in the home
NameArgument = Annotated[str, typer.Argument(metavar="NAME", help="The working key, such as laptop or server.")]
KeptOption = Annotated[
    str | None,
    typer.Option("--budget", metavar="AMOUNT", help="Tokens for the new key; the root keeps the rest. [default: at most 90 %]"),
]


def protect(
    session: Session,
    backup: BackupOption = None,
    name: Annotated[str, typer.Option("--name", metavar="NAME", help="What to call this home's working key.")] = "main",
    budget: KeptOption = None,
    give_up_unreachable: GiveUpOption = False,
    passphrase_file: PassphraseOption = None,
    yes: YesOption = False,
) -> None:
    """Replace this home's root key by a working key that you can revoke.

    The root is then only in the backup. ContentIDs, links, site addresses, S3 credentials, stakes and dates stay, and no
    content is uploaded again. The account has a new address. Run it in every home that has this identity.
    """
    from dds.client.keys import registration
    from dds.client.keys.ring import key_name
    from dds.storage.homes.working_key import working_key_of

    home = session.open_home()
    if (info := working_key_of(home)) is not None:
        costs = list[int]()
        root = None if backup is None else root_key(session, backup, passphrase_file, forgets=True)
        if root is not None and run_async(registration.register_again(home, root, info, costs.append)):
            session.say(f"the ledger had forgotten this key, and knows it again; now run: {command_hint('recover', session)}")
        data = {"name": info.name, "account": info.account, "cost": sum(costs)}
        session.result(data, f"this home already has the working key {info.name}")
        if sum(costs):
            session.say(f"storing the list of your keys and your sites' addresses cost {short_tokens(sum(costs), up=True)}")
        return
    if backup is None:
        raise InputError(
            "name the backup that will be the root's only copy: --backup FILE", hint="make one: dds key backup FILE"
        )
    require_outside(home, backup)
    name = key_name(name)
    root = root_key(session, backup, passphrase_file, forgets=True)
    move_to_working_key(session, backup, root, name, budget, gives_up=give_up_unreachable, yes=yes)
    session.say(f"keep copies of {backup} away from this machine, and delete older copies of {home.identity_file.name}")
    if passphrase_file is not None:
        session.say(f"keep the passphrase elsewhere too, and delete {passphrase_file}: with the backup, it gives the root")


def require_outside(home: Home, backup: Path) -> None:
    if backup.resolve().is_relative_to(home.root.resolve()):
        raise InputError(f"{backup} is inside the home, and would be lost with it", hint="move it elsewhere")


def move_to_working_key(
    session: Session,
    backup: Path,
    root: SigningKey,
    name: str,
    budget: str | None = None,
    *,
    gives_up: bool = False,
    yes: bool = False,
    default: bool = False,
) -> None:
    """`root` was read from `backup`. `default`: Enter accepts the quote."""
    from dds.client.keys import procedure

    home = session.open_home()
    question = f"Remove the root key from this home? Only {backup} and its passphrase will bring it back."
    asking = _Asking(session, question, yes, default=default)
    _succeed(asking, lambda options: procedure.protect(home, root, name, options), budget, gives_up)
    sync_further_keys(session)


def revoke(
    session: Session,
    name: NameArgument,
    since: Annotated[
        str | None,
        typer.Option(
            metavar="TIME", help='When the key was last certainly safe, such as "3 days ago". If in doubt, go earlier.'
        ),
    ] = None,
    unused: Annotated[
        bool, typer.Option("--unused", help="Nobody else has used the key: keep everything as it is now.")
    ] = False,
    backup: BackupOption = None,
    budget: KeptOption = None,
    give_up_unreachable: GiveUpOption = False,
    passphrase_file: PassphraseOption = None,
    yes: YesOption = False,
    erased: Annotated[
        bool | None,
        typer.Option(
            "--erased/--no-erased", help="Whether what was erased since then comes back. [default: ask; --yes is no answer]"
        ),
    ] = None,
    renewal: Annotated[
        bool | None,
        typer.Option(
            "--renewal/--no-renewal",
            help="Whether automatic renewal comes back, if it was turned off or lowered elsewhere since then. "
            "[default: ask; --yes is no answer]",
        ),
    ] = None,
) -> None:
    """Revoke a working key, and restore all that it had under a new one.

    Freezes the key at once, and then shows a plan with a quote. It keeps all that is stored now, and brings back what was
    removed since the given time, within the notice period of 14 days by default. The new key has the same name. A new home gets
    it at once, as does one that had the old key.
    """
    from dds.apps.cli.content.site import take_back
    from dds.client.keys import procedure
    from dds.client.keys.build_keys import is_build_key
    from dds.runtime.dates import date_text
    from dds.runtime.time_parsing import parse_moment
    from dds.storage.disk.clock import wall_clock_ms

    if (since is not None) == unused:
        hint = 'pass either --since "3 days ago", or --unused if nobody else has used it'
        raise InputError("say when the key was last safe", hint=hint)
    since_ms = None if since is None else parse_moment(since, wall_clock_ms())
    _check_name_early(session, name, backup, passphrase_file)
    root = root_key(session, backup, passphrase_file)
    home = session.open_home()
    undoing = "" if since_ms is None else f", and compare all that it has with {date_text(since_ms)}"
    confirm(session, f"Revoke {name} on all machines{undoing}?", yes=yes)
    if run_async(is_build_key(home, root, name), verbose=session.verbose):
        take_back(session, name, root, since_ms, discard=False, yes=yes)
        return
    asking = _Asking(session, "Give the new key all this?", yes, erased, renewal, is_frozen=True)
    done = _succeed(asking, lambda options: procedure.revoke(home, root, name, since_ms, options), budget, give_up_unreachable)
    sync_further_keys(session, root)
    if not done.is_installed:
        command = f"dds key restore FILE --name {name} --home DIR"
        session.say(f"this home keeps its own key; to make one with {name} and its wallets, run: {command}")
    if done.is_repeated:
        return
    if since_ms is not None:
        session.say("wallets and nodes keep their keys: move the tokens of any wallet that was on that machine")
    session.say("if you used 'dds tier auto', run it again")
    session.say(f"the old key is revoked; for another machine, this prints the new one: dds key add {name} --backup FILE")


def _check_name_early(session: Session, name: str, backup: Path | None, passphrase_file: Path | None) -> None:
    """Before a passphrase is typed, refuse a malformed name, and point out an unknown one. That is only a warning, because a
    restored ledger may have forgotten the key, and only the root can find it then.
    """
    from dds.client.keys.ring import key_name, read_ring
    from dds.storage.homes.home import Home, home_path
    from dds.storage.homes.working_key import working_key_of

    name = key_name(name)
    is_typed = backup is not None and passphrase_file is None and sys.stdin.isatty()
    if not is_typed or (info := working_key_of(Home(home_path(session.home)))) is None:
        return
    with suppress(DDSError):  # the command itself reports that
        ring = with_ledger(session, lambda desk: read_ring(desk.client, info.root))
        names = sorted({info.name, *(each.name for each in (ring.keys | ring.build_keys).values())})
        if name not in names:
            session.say(f"warning: the ledger knows no key called {name}, only {', '.join(names)}; Ctrl-C ends the command")


@dataclass(slots=True)
class _Asking:
    session: Session
    question: str
    yes: bool
    erased: bool | None = None
    renewal: bool | None = None
    is_frozen: bool = False  # a no then leaves something to do
    shown: int = 0  # differences
    default: bool = False  # what Enter means

    def with_erased(self, names: Sequence[str]) -> bool:
        some = ", ".join(names[:DIFFERENCES_SHOWN_MAX]) + ", ..." * (len(names) > DIFFERENCES_SHOWN_MAX)
        self.session.say(printable(f"erased since then: {some}"))
        if self.erased is None and self.yes:
            raise InputError(
                "the key is frozen, but --yes does not say whether what was erased since then comes back",
                hint="repeat the command with --erased if a thief has erased it, or with --no-erased if you have",
            )
        if self.erased is None:
            return not ask_yes("Did you erase all of that yourself, and should it stay erased?")
        return self.erased

    def renews_again(self, cuts: Sequence[str]) -> bool:
        self.session.say(printable(f"since then, automatic renewal was set to: {'; '.join(cuts)}"))
        if self.renewal is None and self.yes:
            raise InputError(
                "the key is frozen, but --yes does not say whether automatic renewal comes back as it was",
                hint="repeat the command with --renewal if a thief has changed it, or with --no-renewal if you have",
            )
        if self.renewal is None:
            return not ask_yes("Did you choose that yourself, and should it stay so?")
        return self.renewal

    def confirm(self, plan: Plan) -> bool:
        self.show(plan)
        for problem in plan.problems:
            self.session.say(printable(f"warning: {problem}"))
        self.session.say(f"moving your records on the network to the new key costs up to {short_tokens(plan.cost, up=True)}")
        if not self.yes and (self.session.json or not sys.stdin.isatty()):
            raise InputError("this command moves tokens and needs confirmation", hint="pass --yes to confirm")
        return self.yes or ask_yes(self.question, abort=not self.is_frozen, default=self.default)

    def show(self, plan: Plan) -> None:
        """Print the differences that are new. A long list goes into a file."""
        lines = [printable(f"{each.aspect}: {each.name} {each.text}") for each in plan.differences]
        for line in lines[self.shown :][:DIFFERENCES_SHOWN_MAX]:
            self.session.say(line)
        if (more := len(lines) - self.shown - DIFFERENCES_SHOWN_MAX) > 0:
            path = self.session.open_home().root / DIFFERENCES_FILE
            write_atomic(path, "".join(f"{each}\n" for each in lines).encode())
            self.session.say(f"and {more:,} more; {path} lists all")
        self.shown = len(lines)


def _succeed(asking: _Asking, run: Callable[[Options], Awaitable[Outcome]], budget: str | None, gives_up: bool) -> Outcome:
    from dds.client.keys.procedure import Options

    session = asking.session

    async def work() -> Outcome:
        kept = None if budget is None else parse_tokens(budget)
        return await run(Options(kept, gives_up, session.say, asking.confirm, asking.with_erased, asking.renews_again))

    with exits.resumable(True):
        done = run_async(work(), verbose=session.verbose)
    info = done.secret.info
    assert info is not None
    asking.show(done.plan)
    shown = ("objects", "cost", "balance", "root_balance", "notes", "is_installed", "is_repeated")
    planned = {"quote": done.plan.cost, "differences": done.plan.differences, "erased": done.plan.erased}
    lines = [
        f"{'this home now has' if done.is_installed else 'there is a new'} working key {info.name}, "
        f"with {counted(done.objects, 'object')} and {short_tokens(done.balance)}",
        f"its account is {account_text(info.account)}",
        f"this cost {short_tokens(done.cost, up=True)}; the root keeps {short_tokens(done.root_balance)} for a revocation",
    ]
    if done.is_repeated:
        lines = [f"no key was revoked, because an earlier command has already replaced {info.name}", *lines[:2]]
    data = {"name": info.name, "account": info.account, **{each: getattr(done, each) for each in shown}, **planned}
    session.result(data, lines)
    for note in done.notes:
        session.say(printable(f"note: {note}"))
    return done


def add(
    session: Session,
    name: NameArgument,
    budget: Annotated[str, typer.Option(metavar="AMOUNT", help="Fill its account up to this, from this home's.")] = "0",
    out: Annotated[
        Path | None, typer.Option("--out", "-o", metavar="DIR", help="Write a home with the key instead of printing it.")
    ] = None,
    backup: BackupOption = None,
    passphrase_file: PassphraseOption = None,
) -> None:
    """Make a working key for another machine, or print one again.

    It has its own account, objects, sites and buckets, and cannot touch or read those of your other keys.
    """
    from dds.client.keys import registration
    from dds.client.keys.ring import key_name

    name = key_name(name)
    if out is not None and out.exists():
        raise InputError(f"{out} already exists", hint="name a new directory for the home")
    units = parse_tokens(budget)
    root = root_key(session, backup, passphrase_file)
    costs = list[int]()
    secret = run_async(registration.add(session.open_home(), root, name, units, costs.append), verbose=session.verbose)
    assert secret.info is not None
    home = None if out is None else str(secret.make_home(out).root)
    text = None if home else secret.text()
    data = {"name": secret.info.name, "account": secret.info.account, "home": home, "key": text, "cost": sum(costs)}
    if text:
        session.protect_output()
    session.result(data, home or text or "")
    if sum(costs):
        session.say(f"storing the list of your keys cost {short_tokens(sum(costs), up=True)}")
    session.say(f"the account of {secret.info.name} is {account_text(secret.info.account)}")
    session.say(f"use it with --home {out}" if home else "keep this line secret; on the other machine, run: dds key use FILE")


def use(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The line from 'dds key add', or - for standard input.")],
) -> None:
    """Give this home a working key, or the successor of its revoked one."""
    from dds.client.keys.switching import use_key
    from dds.primitives.encoding import decode_text
    from dds.storage.homes.build_home import SECRET_BYTES_MAX, parse_secret

    if str(file).startswith("dds-build-"):
        raise InputError("a key on the command line is visible to others", hint="save it in a file, or pass - and paste it")
    with sys.stdin.buffer if str(file) == "-" else file.open("rb") as source:
        secret = parse_secret(decode_text(source.read(SECRET_BYTES_MAX), str(file), ConfigError), str(file))
    home = session.open_home(create=True)
    run_async(use_key(home, secret), verbose=session.verbose)
    name = secret.site if secret.info is None else secret.info.name
    session.result({"name": name, "account": home.identity().public}, f"{home.root} now has the working key {name}")


def fund(
    session: Session,
    name: NameArgument,
    amount: Annotated[str, typer.Argument(metavar="AMOUNT", help="Tokens to send.")],
    backup: BackupOption = None,
    passphrase_file: PassphraseOption = None,
) -> None:
    """Send tokens from the root, to a working key."""
    from dds.client.keys import registration

    units = parse_tokens(amount)
    _check_name_early(session, name, backup, passphrase_file)
    root = root_key(session, backup, passphrase_file)
    left = run_async(registration.fund(session.open_home(), root, name, units), verbose=session.verbose)
    text = f"sent {short_tokens(units)} to {name}; the root keeps {short_tokens(left)}"
    session.result({"name": name, "amount": units, "root_balance": left}, text)


def status(session: Session, backup: BackupOption = None, passphrase_file: PassphraseOption = None) -> None:
    """List your working keys with their balance and last transaction."""
    from dds.client.keys.build_keys import unlisted_keys
    from dds.client.keys.ring import as_root, balance_of, read_ring
    from dds.ledger.records import PARAMS
    from dds.storage.homes.working_key import working_key_of

    home = session.open_home(create=backup is not None)
    info = working_key_of(home)
    key = home.identity() if info else root_key(session, backup, passphrase_file)
    root = info.root if info else key.public
    here = home.identity().public if home.identity_file.exists() else b""

    async def show() -> None:
        async with as_root(home, key) as (_, ledger):
            (params,) = await ledger.find_many([(PARAMS, b"")])
            ring = await read_ring(ledger, root)
            build_keys = await unlisted_keys(home, root) | ring.build_keys
            money = {account: await balance_of(ledger, account) for account in (root, *ring.keys, *build_keys)}
        rows = [("(root)", "in this home" if here == root else "", short_tokens(money[root]), "", account_text(root))]
        keys = []
        for account, each in (ring.keys | build_keys).items():
            is_revoked = each.revoked_epoch >= 0
            state = ("revoked" if is_revoked else "active") + ", in this home" * (account == here)
            state += ", build key" * (account in build_keys)
            last = epoch_date(each.active_epoch, params) if each.active_epoch >= 0 else ""
            rows.append((each.name, state, short_tokens(money[account]), last, account_text(account)))
            facts = {"balance": money[account], "active_epoch": each.active_epoch, "is_here": account == here}
            keys.append({"name": each.name, "account": account, "is_revoked": is_revoked, **facts})
        data = {"root": root, "root_balance": money[root], "is_protected": info is not None, "keys": keys}
        session.result(data, table(("key", "state", "balance", "active in the epoch from", "account"), rows))

    run_async(show(), verbose=session.verbose)
    if here == root:
        command = command_hint("key protect --backup FILE", session)
        session.say(f"a root cannot be revoked; to remove it from this home, run: {command}")
