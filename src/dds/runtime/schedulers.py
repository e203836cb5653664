"""Has the system run a command regularly: by a systemd user timer, a launchd agent, or the Windows Task Scheduler.

Each scheduler makes up for a missed run, and starts none while the last one still runs. Its methods block.
Source: docs/manual/backups.md, "Schedules".
"""

from __future__ import annotations

import getpass
import os
import re
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final, Protocol

from dds import platforms
from dds.primitives.errors import InputError, UnavailableError
from dds.runtime.boot import is_lingering, run_manager
from dds.runtime.service_control import as_root, unit_directory
from dds.runtime.services import command_text, quoted_word
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.schedules import Timing

WEEKDAYS: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
RETRY_PAUSE_S: Final = 15 * 60
FINAL_STATUSES: Final = "1 2 3 5"  # such as a partial version, or a cost above the limit: a repetition would change nothing
NOT_ACTIVE: Final = (3, 4)  # exit statuses of `systemctl is-active`
NO_SUCH_SERVICE: Final = 113  # exit status of `launchctl print`
A_MONDAY: Final = datetime(2024, 1, 1)


@dataclass(frozen=True, slots=True)
class Job:
    name: str  # only ASCII letters, digits and hyphens
    description: str
    timing: Timing
    command: Sequence[str]
    patient_command: Sequence[str]  # retries by itself, for the schedulers that cannot do so by exit status
    environment: Mapping[str, str]
    log: Path  # for a scheduler that keeps no output


class Scheduler(Protocol):
    def files(self, job: Job) -> dict[Path, bytes]:
        """The job's definition. Raises InputError if it cannot be expressed."""
        ...

    def enable(self, job: Job) -> list[str]:
        """Load its files, and return what the user should know. Raises UnavailableError unless the scheduler confirms it."""
        ...

    def disable(self, job: Job) -> None:
        """Also ends a run. Raises UnavailableError."""
        ...

    def is_enabled(self, job: Job) -> bool | None:
        """None if the scheduler does not answer."""
        ...


def system_scheduler() -> Scheduler:
    return Systemd() if platforms.IS_LINUX else TaskScheduler() if platforms.IS_WINDOWS else Launchd()


def install(scheduler: Scheduler, job: Job) -> list[str]:
    """Raises LocalError, or as `Scheduler.enable`; the files then stay, so that the user can enable them."""
    for path, content in scheduler.files(job).items():
        with disk_errors(f"creating {path.parent}"):
            path.parent.mkdir(parents=True, exist_ok=True)
        write_atomic(path, content)
    return scheduler.enable(job)


def uninstall(scheduler: Scheduler, job: Job) -> None:
    """Raises StorageError, or UnavailableError if the scheduler may still have the job. Its files are deleted in any case."""
    try:
        if scheduler.is_enabled(job) is not False or any(map(os.path.exists, scheduler.files(job))):
            scheduler.disable(job)
    except UnavailableError:
        if scheduler.is_enabled(job) is not False:
            raise
    finally:
        for path in (*scheduler.files(job), job.log):
            with disk_errors(f"deleting {path}"):
                path.unlink(missing_ok=True)


def next_run_ms(timing: Timing, now_ms: int) -> int:
    now = datetime.fromtimestamp(now_ms // 1000)
    if timing.every == "hour":
        return (now_ms // 1000 + 3600 - ((now.minute - timing.minute) * 60 + now.second) % 3600) * 1000
    days = (now.replace(hour=timing.hour, minute=timing.minute, second=0) + timedelta(days=ahead) for ahead in range(8))
    due = next(each for each in days if each > now and (timing.every == "day" or each.weekday() == timing.weekday))
    return int(due.timestamp()) * 1000


def timing_text(timing: Timing) -> str:
    if timing.every == "hour":
        return f"every hour at minute {timing.minute}"
    return f"every {'day' if timing.every == 'day' else WEEKDAYS[timing.weekday]} at {timing.hour:02}:{timing.minute:02}"


def cron_line(job: Job) -> str:
    """For a machine without a scheduler of ours."""
    timing = job.timing
    hour = "*" if timing.every == "hour" else timing.hour
    weekday = (timing.weekday + 1) % 7 if timing.every == "week" else "*"
    words = [*(f"{name}={shlex.quote(value)}" for name, value in job.environment.items()), shlex.join(job.patient_command)]
    # Cron ends the command at a bare %, and some of them take a backslash before another one for an escape.
    command = re.sub(r"\\(?=[\\%])", r"\\''", " ".join(words)).replace("%", r"\%")
    return f"{timing.minute} {hour} * * {weekday} {command} >/dev/null"


class Systemd:
    def files(self, job: Job) -> dict[Path, bytes]:
        timing = job.timing
        head = ["# Written by 'dds backup --every', which replaces this file.", "[Unit]"]
        head.append(f"Description={quoted_word(job.description)}")
        service = [
            "[Service]",
            "Type=exec",  # a oneshot service ignores RestartPreventExitStatus
            f"ExecStart={command_text(job.command)}",
            *(f"Environment={quoted_word(f'{name}={value}')}" for name, value in job.environment.items()),
            "Restart=on-failure",
            f"RestartPreventExitStatus={FINAL_STATUSES}",
            f"RestartSec={RETRY_PAUSE_S}",
            "Nice=10",
        ]
        weekday = f"{WEEKDAYS[timing.weekday][:3]} " * (timing.every == "week")
        hour = "*" if timing.every == "hour" else f"{timing.hour:02}"
        timer = ["[Timer]", f"OnCalendar={weekday}*-*-* {hour}:{timing.minute:02}:00", "Persistent=true"]
        timer += ["", "[Install]", "WantedBy=timers.target"]
        folder = unit_directory(is_system=False)
        return {
            folder / f"{job.name}.{kind}": "\n".join([*head, "", *lines, ""]).encode()
            for kind, lines in (("service", service), ("timer", timer))
        }

    def enable(self, job: Job) -> list[str]:
        """Lingering comes first, because it starts the manager of a user who has no session."""
        notes = [] if self._linger() else [self._without_lingering()]
        timer = f"{job.name}.timer"
        self._run("daemon-reload")
        self._run("enable", "--now", timer)
        self._run("is-active", timer)
        return notes

    def disable(self, job: Job) -> None:
        try:
            self._run("disable", "--now", f"{job.name}.timer")
            self._run("stop", f"{job.name}.service")
        finally:
            with suppress(OSError):
                (unit_directory(is_system=False) / "timers.target.wants" / f"{job.name}.timer").unlink()

    def is_enabled(self, job: Job) -> bool | None:
        try:
            self._run("is-active", f"{job.name}.timer")
        except UnavailableError as error:
            return False if error.fields.get("status") in NOT_ACTIVE else None
        return True

    def _linger(self) -> bool:
        if not is_lingering():
            try:
                run_manager(["loginctl", "enable-linger"])
            except UnavailableError:
                return False
        return True

    def _without_lingering(self) -> str:
        user = "USER"
        with suppress(OSError, KeyError):
            user = getpass.getuser()
        todo = as_root(shlex.join(("loginctl", "enable-linger", user)))
        return f"it runs only while you are logged in, and catches up at your next login; to change that, run: {todo}"

    def _run(self, *words: str) -> None:
        run_manager(["systemctl", "--user", *words])


class Launchd:
    def files(self, job: Job) -> dict[Path, bytes]:
        import plistlib

        timing = job.timing
        calendar = {"Minute": timing.minute}
        if timing.every != "hour":
            calendar["Hour"] = timing.hour
        if timing.every == "week":
            calendar["Weekday"] = (timing.weekday + 1) % 7
        agent = {
            "Label": job.name,
            "ProgramArguments": list(job.patient_command),
            "EnvironmentVariables": dict(job.environment),
            "StartCalendarInterval": calendar,
            "RunAtLoad": True,  # launchd makes up for a sleep, but not for a shutdown
            "StandardErrorPath": str(job.log),
        }
        return {self._file(job): plistlib.dumps(agent)}

    def enable(self, job: Job) -> list[str]:
        with suppress(UnavailableError):  # it is new
            self.disable(job)
        run_manager(["launchctl", "enable", self._target(job)])
        run_manager(["launchctl", "bootstrap", self._domain(), str(self._file(job))])
        run_manager(["launchctl", "print", self._target(job)])
        program = os.path.realpath(job.command[0])
        return [
            "it runs only while you are logged in, and also at each login",
            f"for Documents, Desktop and other protected folders, give {program} Full Disk Access in System Settings",
        ]

    def disable(self, job: Job) -> None:
        run_manager(["launchctl", "bootout", self._target(job)])

    def is_enabled(self, job: Job) -> bool | None:
        try:
            run_manager(["launchctl", "print", self._target(job)])
        except UnavailableError as error:
            return False if error.fields.get("status") == NO_SUCH_SERVICE else None
        return True

    def _file(self, job: Job) -> Path:
        return Path.home() / "Library" / "LaunchAgents" / f"{job.name}.plist"

    def _domain(self) -> str:
        user = os.getuid() if hasattr(os, "getuid") else 0
        return f"gui/{user}"

    def _target(self, job: Job) -> str:
        return f"{self._domain()}/{job.name}"


class TaskScheduler:
    def files(self, job: Job) -> dict[Path, bytes]:
        from xml.sax.saxutils import escape

        program, *arguments = job.patient_command
        for word in job.patient_command:
            if "$(Arg" in word or any(name.upper() in os.environ for name in word.split("%")[1:-1]):
                raise InputError(f"the Task Scheduler would take a part of {word} for a variable", hint="rename the folder")
        if (windowless := Path(program).with_name("pythonw.exe")).exists():
            program = str(windowless)
        task = f"""\
<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <RegistrationInfo><Description>{escape(job.description)}</Description></RegistrationInfo>
  <Triggers>{self._trigger(job.timing)}</Triggers>
  <Principals><Principal id="Author"><LogonType>InteractiveToken</LogonType></Principal></Principals>
  <Settings>
    <MultipleInstancesPolicy>IgnoreNew</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <StartWhenAvailable>true</StartWhenAvailable>
    <ExecutionTimeLimit>PT0S</ExecutionTimeLimit>
  </Settings>
  <Actions Context="Author">
    <Exec><Command>"{escape(program)}"</Command><Arguments>{escape(subprocess.list2cmdline(arguments))}</Arguments></Exec>
  </Actions>
</Task>
"""
        return {self._file(job): task.encode("utf-16")}

    def enable(self, job: Job) -> list[str]:
        run_manager(["schtasks", "/Create", "/TN", job.name, "/XML", str(self._file(job)), "/F"])
        run_manager(["schtasks", "/Query", "/TN", job.name])
        return [
            "it runs only while you are logged in, and catches up at your next login",
            *(f'a task sees only permanent variables; run: setx {name} "{value}"' for name, value in job.environment.items()),
        ]

    def disable(self, job: Job) -> None:
        with suppress(UnavailableError):  # it is not running
            run_manager(["schtasks", "/End", "/TN", job.name])
        run_manager(["schtasks", "/Delete", "/TN", job.name, "/F"])

    def is_enabled(self, job: Job) -> bool | None:
        try:
            run_manager(["schtasks", "/Query", "/TN", job.name])
        except UnavailableError as error:
            return False if error.fields.get("status") else None
        return True

    def _file(self, job: Job) -> Path:
        return job.log.with_suffix(".xml")

    def _trigger(self, timing: Timing) -> str:
        start = f"<StartBoundary>{A_MONDAY.replace(hour=timing.hour, minute=timing.minute).isoformat()}</StartBoundary>"
        if timing.every == "hour":
            return f"<TimeTrigger>{start}<Repetition><Interval>PT1H</Interval></Repetition></TimeTrigger>"
        day = f"<DaysOfWeek><{WEEKDAYS[timing.weekday]}/></DaysOfWeek>"
        weekly = f"<ScheduleByWeek><WeeksInterval>1</WeeksInterval>{day}</ScheduleByWeek>"
        daily = "<ScheduleByDay><DaysInterval>1</DaysInterval></ScheduleByDay>"
        return f"<CalendarTrigger>{start}{weekly if timing.every == 'week' else daily}</CalendarTrigger>"
