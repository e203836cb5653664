"""`dds renew --auto`: sets the budget on the ledger, and records it in config.toml in case the ledger is replaced."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from dds.apps.cli.common.session import Session, command_hint, fields, with_client
from dds.primitives.errors import ConfigError, DDSError, RemoteError, UnavailableError
from dds.primitives.money import AMOUNT_MAX, parse_tokens, short_tokens
from dds.storage.disk.config_file import UNITS_MAX
from dds.storage.homes.addresses import no_ledger
from dds.storage.homes.home import write_client_config

if TYPE_CHECKING:
    from dds.client.payment.renewal_budget import Funded
    from dds.client.session import ClientSession

OFF: Final = "off"
ON: Final = "on"  # with no monthly limit


def parse_limit(amount: str) -> int:
    if amount.lower() == ON:
        return AMOUNT_MAX
    return 0 if amount.lower() == OFF else parse_tokens(amount)


def set_auto_renewal(session: Session, amount: str) -> None:
    """`amount`: tokens per month, "on" or "off"."""
    if not session.open_home().client_config().ledger:
        raise no_ledger()
    limit = parse_limit(amount)
    before = session.open_home().client_config()
    _write_limit(session, limit)
    try:
        funded = with_client(session, lambda client: _set_on_ledger(client, limit))
    except ConfigError:
        write_client_config(session.open_home().config_file, before)
        raise
    except DDSError as error:
        error.hint = "the limit is saved in this home, but may not be in effect: run the command again"
        raise
    if funded is None:
        left = "any money that was set aside for renewals is still used"
        session.result({"renew_limit": 0}, f"automatic renewal is off; {left}; see the dates: {command_hint('list', session)}")
        return
    limit = funded.budget  # another home may have been faster
    session.result({"renew_limit": limit, **fields(funded)}, "\n".join(_lines(session, limit, funded)))


async def _set_on_ledger(client: ClientSession, limit: int) -> Funded | None:
    """Returns the new state, unless renewal is now off."""
    from dds.client.payment.renewal_budget import set_budget

    await set_budget(client.ledger(), client.network.key, limit)
    return await client.fund_renewals(limit) if limit else None


async def set_limit(session: Session, client: ClientSession, limit: int) -> None:
    """Set the limit, for a command that has a client open and reports the limit itself."""
    if client.network.configured_ledger() is not None:
        _write_limit(session, limit)
        await _set_on_ledger(client, limit)


def keep_by_budget(session: Session, *, keep: bool) -> bool:
    """Set or report the budget for `renew --keep` and `--no-keep`. Returns whether it renews all of this home's objects."""
    from dds.client.payment.renewal_budget import budget_state, provide_budget, read_budget_books

    async def work(client: ClientSession) -> Funded:
        ledger, key = client.ledger(), client.network.key
        if not keep:
            return budget_state(await read_budget_books(ledger, key, client.catalog))
        config = client.home.client_config()
        if config.renew_limit:
            await client.fund_renewals(config.first_budget)
        funded = await provide_budget(ledger, key, client.catalog, replacing=0)
        write_client_config(client.home.config_file, replace(config, auto_renew=True))
        return funded

    try:
        funded = with_client(session, work)
    except (RemoteError, UnavailableError) as error:  # the marks are saved, and the daemon acts on them
        session.say(f"warning: the renewal budget was not checked: {error.message}")
        return False
    if not funded.budget:
        return False
    if keep:
        session.say(f"the ledger renews all your objects; to change the limit: {command_hint('renew --auto AMOUNT', session)}")
        for line in _lines(session, funded.budget, funded):
            session.say(line)
    else:
        off = command_hint("renew --auto off", session)
        session.say(f"your renewal budget still renews every object; remove those that may go, or turn it off: {off}")
    return not funded.not_renewing


def _write_limit(session: Session, limit: int) -> None:
    home = session.open_home()
    write_client_config(
        home.config_file, replace(home.client_config(), renew_limit=min(limit, UNITS_MAX), auto_renew=limit > 0)
    )


def _lines(session: Session, limit: int, funded: Funded) -> list[str]:
    from dds.client.payment.renewal_budget import limit_text
    from dds.primitives.amounts import YEAR_MS, duration_text

    payer = ", paid from your account" if limit == AMOUNT_MAX else " from your account"
    lines = [f"automatic renewal is on, {limit_text(limit)}{payer}"]
    if funded.covered_ms is not None and (funded.covered_ms or not funded.problem):
        span = "over 100 years" if funded.covered_ms > 100 * YEAR_MS else f"about {duration_text(funded.covered_ms)}"
        lines.append(
            f"renewals cost about {short_tokens(funded.month_cost)} per month; while you are offline, your balance pays for "
            f"{span} of them at today's price"
        )
    lines.append("the ledger keeps this limit, for all your homes; none of them needs to run")
    for name in funded.not_renewing:
        lines.append(
            f"warning: the ledger does not renew contract {name}: {command_hint(f'contract set {name} --renew', session)}, "
            f"or {command_hint('renew --keep --all', session)}"
        )
    return [*lines, *([f"warning: {funded.problem}"] if funded.problem else [])]
