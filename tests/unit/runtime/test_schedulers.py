"""What each scheduler is given: every word of the command arrives as it was, at the time that is shown."""

import os
import plistlib
import shutil
import subprocess
import sys
from dataclasses import replace
from datetime import datetime
from xml.etree import ElementTree

import pytest

from dds.primitives.errors import InputError
from dds.runtime.schedulers import Job, Launchd, Systemd, TaskScheduler, cron_line, next_run_ms
from dds.storage.homes.schedules import Timing

ODD = '/home/zoë/100% $HOME ${X} %h "it\'s" R&D <a>\u00a0; \\% back\\'
TIMINGS = [Timing(every, 6, 4, 7) for every in ("hour", "day", "week")]
TASK = "{http://schemas.microsoft.com/windows/2004/02/mit/task}"


@pytest.fixture(params=TIMINGS, ids=lambda each: each.every)
def job(request, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    command = [sys.executable, "-c", "import sys; print(sys.argv[1])", ODD]
    return Job("dds-backup-x", f"backup of {ODD}", request.param, command, command, {"DDS_MACHINE": "a b%"}, tmp_path / "x.log")


def test_systemd_accepts_the_units_and_fires_when_we_say(job, tmp_path):
    files = Systemd().files(job)
    for path, content in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    service, timer = (each.decode() for each in files.values())
    assert r""""/home/zoë/100%% $$HOME $${X} %%h \"it's\" R&D <a>""" + '\u00a0; \\\\%% back\\\\"\n' in service
    assert "Persistent=true" in timer and "Restart=on-failure" in service
    if shutil.which("systemd-analyze"):
        verified = subprocess.run(["systemd-analyze", "verify", "--man=no", *files], capture_output=True, text=True, check=True)
        assert "dds-backup" not in verified.stderr
        calendar = timer.partition("OnCalendar=")[2].splitlines()[0]
        for now_s in 1_800_000_000, next_run_ms(job.timing, 1_800_000_000_000) // 1000:
            shown = subprocess.check_output(["systemd-analyze", "calendar", f"--base-time=@{now_s}", calendar], text=True)
            ours = datetime.fromtimestamp(next_run_ms(job.timing, now_s * 1000) // 1000).astimezone()
            assert f"Next elapse: {ours:%a %Y-%m-%d %H:%M:%S}" in shown


def test_the_launchd_agent(job, tmp_path):
    ((path, content),) = Launchd().files(job).items()
    agent = plistlib.loads(content)
    assert path == tmp_path / "Library/LaunchAgents/dds-backup-x.plist" and agent["ProgramArguments"] == job.command
    calendar = {"hour": {}, "day": {"Hour": 4}, "week": {"Hour": 4, "Weekday": 0}}[job.timing.every]
    assert agent["StartCalendarInterval"] == {"Minute": 7, **calendar} and agent["RunAtLoad"]


def test_the_windows_task(job, monkeypatch):
    job = replace(job, patient_command=[r"C:\Program Files\python.exe", "backup", "D:\\Zoë's R&D 100%\\"])
    (content,) = TaskScheduler().files(job).values()
    task = {each.tag.removeprefix(TASK): each.text for each in ElementTree.fromstring(content).iter()}
    assert task["Command"] == r'"C:\Program Files\python.exe"' and task["Arguments"] == r'''backup "D:\Zoë's R&D 100%\\"'''
    assert {"hour": "Repetition", "day": "ScheduleByDay", "week": "Sunday"}[job.timing.every] in task
    assert task["StartWhenAvailable"] == "true" and task["StartBoundary"].endswith("T04:07:00")
    monkeypatch.setenv("TEMP", "x")
    with pytest.raises(InputError, match="variable"):
        TaskScheduler().files(replace(job, patient_command=["python.exe", r"D:\%temp%"]))


def test_the_cron_line(job):
    *fields, command = cron_line(job).split(" ", 5)
    assert " ".join(fields) == {"hour": "7 * * * *", "day": "7 4 * * *", "week": "7 4 * * 0"}[job.timing.every]
    assert "%" not in command.replace(r"\%", "")
    script = command.replace(r"\%", "%").removesuffix(">/dev/null")
    assert subprocess.check_output(["/bin/sh", "-c", script]) == os.fsencode(f"{ODD}\n")
