"""The offers of `dds setup` that keep things going while nobody looks: automatic renewal, alerts, and starting at boot."""

from __future__ import annotations

import re
import shlex
import shutil
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import typer

from dds import platforms
from dds.apps.cli.admin.setup_offer import Standing
from dds.apps.cli.common import exits
from dds.apps.cli.common.asking import ask_text, ask_yes
from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.session import Session, command_hint
from dds.apps.cli.content.auto_renew import OFF, ON, set_auto_renewal
from dds.primitives.errors import InputError, UnavailableError

if TYPE_CHECKING:
    from dds.runtime.services import Service

MAIL_ADDRESS: Final = re.compile(r"\w[^\s@/:]*@[^\s@/:]+")
UNIT_POLL_S: Final = 0.2
UNIT_POLLS_MAX: Final = 150


class Renewal:
    name = "automatic renewal"

    def __init__(self, session: Session) -> None:
        self.session = session
        self._was_turned_off = False

    def examine(self) -> Standing | None:
        from dds.apps.cli.money.gifts import balance_of
        from dds.client.payment.renewal_budget import budget_limit, limit_text
        from dds.primitives.money import short_tokens

        config = self.session.open_home().client_config()
        if not config.ledger:
            return None

        async def read(desk: LedgerSession) -> tuple[int | None, int]:
            return await budget_limit(desk.client, desk.key), await balance_of(desk, desk.key)

        limit, balance = with_ledger(self.session, read)
        self._was_turned_off = (config.first_budget if limit is None else limit) == 0
        if limit:
            return Standing("done", f"on, {limit_text(limit)}, from an account with {short_tokens(balance)}")
        if not balance:
            return Standing("later", "not yet: this account has no tokens")
        state = "off" if self._was_turned_off else "not chosen yet; your first put turns it on"
        return Standing("missing", state, f"run: {command_hint(f'renew --auto {ON}', self.session)}")

    def make(self) -> None:
        """There is no monthly limit, because one that data or prices outgrow ends content while its owner is away."""
        self.session.say("Content is paid for a term, 30 days by default, and is deleted some time after that.")
        question = "Renew all your content from your account, also while your machines are off?"
        if ask_yes(question, default=not self._was_turned_off):
            set_auto_renewal(self.session, ON)
            self.session.say(f"to set a monthly limit: {command_hint('renew --auto AMOUNT', self.session)}")
        elif not self._was_turned_off:
            set_auto_renewal(self.session, OFF)


class Alerts:
    name = "alerts"

    def __init__(self, session: Session) -> None:
        self.session = session
        self._home = session.open_home()

    def examine(self) -> Standing | None:
        from dds.client.alerts.channels import channels_of, home_settings

        if channels := channels_of(home_settings(self._home)):
            return Standing("done", f"by {' and '.join(channels)}")
        return Standing("missing", "none", f"run: {command_hint('alerts --url URL', self.session)}")

    def make(self) -> None:
        from dds.apps.cli.admin import daemon
        from dds.apps.cli.nodes.alerts import alerts
        from dds.runtime.services import node_service, servers_of

        has_sender = node_service(self._home).exists or bool(servers_of(self._home))
        sender = "This machine" if has_sender else "A daemon on this machine"
        if platforms.IS_LINUX:
            self.session.say(f"{sender} can tell you when content, money or space runs out, or a node or a backup fails.")
        else:
            self.session.say("Each backup can tell you when it fails, when it looks wrong, or when content is running out.")
        can_mail = shutil.which("mail") is not None
        question = "A webhook URL for alerts (ntfy, Slack, Discord, ...)" + ", or a mail address" * can_mail
        while typed := ask_text(question, "none"):
            try:
                if can_mail and MAIL_ADDRESS.fullmatch(typed):
                    alerts(self.session, command=f'mail -s "$DDS_ALERT_TITLE" {shlex.quote(typed)}', url="", test=True)
                else:
                    alerts(self.session, url=typed, command="", test=True)
            except InputError as error:
                self.session.say(f"{error.message}; it begins with https:// or http://")
            except typer.Exit as error:
                if error.exit_code != exits.UNAVAILABLE:
                    raise
                self.session.say("the test alert was not delivered, so this setting is not kept")
                alerts(self.session, url="", command="")
            else:
                if platforms.IS_LINUX and not has_sender:
                    daemon.start(self.session)
                return


class StartAtBoot:
    name = "start at boot"

    def __init__(self, session: Session) -> None:
        self.session = session

    def _services(self) -> list[Service]:
        from dds.runtime.services import services_of

        return services_of(self.session.open_home())

    def examine(self) -> Standing | None:
        from dds.runtime.boot import run_manager, starts_at_boot
        from dds.runtime.service_control import has_systemd, is_in_container, is_root

        if not platforms.IS_LINUX or is_in_container() or not (services := self._services()):
            return None
        if not has_systemd():
            start = command_hint("service start", self.session)
            return Standing("later", "no: this machine has no systemd", f"after each reboot, run: {start}")
        if all(map(starts_at_boot, services)):
            return Standing("done", "yes")
        todo = f"run '{command_hint('service install', self.session)}' and the commands that it prints"
        try:
            run_manager(["systemctl", *["--user"] * (not is_root()), "show-environment"])
        except UnavailableError:
            return Standing("later", "no: systemd does not answer in this session", todo)
        return Standing("missing", "no", todo)

    def make(self) -> None:
        from dds.apps.cli.admin.systemd_units import check_files, plan_units, write_files
        from dds.runtime.boot import run_manager
        from dds.runtime.service_control import is_root

        services = self._services()
        names = " and the ".join(each.name for each in services)
        if not ask_yes(f"Have systemd start the {names} at boot?", default=True):
            return
        units, steps = plan_units(self.session, services, is_root(), None, None)
        try:
            check_files(units, force=False, option="--name")
        except InputError as error:
            error.hint = f"run: {command_hint('service install --name NAME', self.session)}, or replace it with --force"
            raise
        write_files(units)
        try:
            for service in reversed(services):
                if not service.unit():
                    service.stop()
            for step in (each for each in steps if each.startswith(("systemctl ", "loginctl "))):
                self.session.say(f"running: {step}")
                run_manager(shlex.split(step))
            _await_units(services)
        except BaseException:
            for service in services:  # as they ran before
                with suppress(UnavailableError):
                    service.start()
            raise


def _await_units(services: list[Service]) -> None:
    """systemctl succeeds as soon as it has forked. Raises UnavailableError."""
    for _ in range(UNIT_POLLS_MAX):
        if all(each.unit() for each in services):
            return
        time.sleep(UNIT_POLL_S)
    raise UnavailableError("systemd has not started the units", hint="see why with journalctl")
