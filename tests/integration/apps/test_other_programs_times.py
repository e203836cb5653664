"""The times that real programs print are read on a machine in the same zone."""

import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from dds.runtime.time_parsing import parse_span

TIME_NS = 1_773_150_007_250_999_999  # a Tuesday in March, which several languages both shorten to "mar"
TIME_MS = TIME_NS // 1_000_000
DAY_S = 86_400
LOCALES = "en_US en_GB en_IN de_DE fr_FR es_ES it_IT pt_BR nl_NL sv_SE pl_PL ru_RU ja_JP zh_CN ko_KR"


@pytest.fixture(params=["America/Chicago", "Asia/Kathmandu"])
def zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


def run(*command, **environment):
    if shutil.which(command[0]) is None:
        pytest.skip(f"needs {command[0]}")
    environment = os.environ | {"LC_ALL": "C"} | environment
    done = subprocess.run([*map(str, command)], env=environment, capture_output=True, encoding="utf-8", check=True)
    return done.stdout + done.stderr


def covers(text, time_ms=TIME_MS, unit_ms=1000):
    span = parse_span(text, time_ms + 100 * DAY_S * 1000)
    return span.first_ms <= time_ms <= span.last_ms < span.first_ms + unit_ms


def test_date(zone):
    options = "-u|-R|-Iseconds|-Ins|--rfc-3339=seconds|--rfc-3339=ns|+%s|+@%s.%N|+%c|+%F %r %Z|+%FT%T%z"
    for words in ([], *([each] for each in options.split("|"))):
        assert covers(run("date", "-d", f"@{TIME_NS // 10**9}.{TIME_NS % 10**9}", *words)), words
    assert covers(run("date", "-d", f"@{TIME_MS // 1000}", "-Iminutes"), unit_ms=60_000)


@pytest.mark.parametrize(
    "locale", [pytest.param(each, marks=[pytest.mark.full] * (each not in ("en_US", "es_ES"))) for each in LOCALES.split()]
)
def test_date_in_a_locale(locale, tmp_path):
    if not Path("/usr/share/i18n/locales", locale).exists():
        pytest.skip("needs the sources of glibc's locales")
    run("localedef", "-i", locale, "-f", "UTF-8", tmp_path / f"{locale}.UTF-8")
    times_s = [TIME_MS // 1000 + days * DAY_S for days in range(0, 370, 5)]
    (tmp_path / "times").write_text("".join(f"@{each}\n" for each in times_s))
    lines = run("date", "-f", tmp_path / "times", LC_ALL=f"{locale}.UTF-8", LOCPATH=str(tmp_path), TZ="Europe/Berlin")
    assert lines != run("date", "-f", tmp_path / "times", TZ="Europe/Berlin")
    assert [line for line, time_s in zip(lines.splitlines(), times_s, strict=True) if not covers(line, time_s * 1000)] == []


def test_ls_and_rclone(zone, tmp_path):
    (file := tmp_path / "file").touch()
    os.utime(file, ns=(TIME_NS, TIME_NS))
    assert covers(" ".join(run("ls", "-l", "--full-time", file).split()[5:8]), unit_ms=1)
    rclone = "rclone", "--config", ""
    assert covers(" ".join(run(*rclone, "lsl", file).split()[1:3]), unit_ms=1)
    assert covers(json.loads(run(*rclone, "lsjson", file))[0]["ModTime"], unit_ms=1)
    before_s = int(time.time())
    logged = re.search(r"(.*) DEBUG", run(*rclone, "-vv", "lsl", file))[1]
    assert before_s * 1000 <= parse_span(logged, int(time.time() * 1000)).first_ms


def test_systemd(zone):
    """It formats these as `journalctl -o short-full` does."""
    shown = run("systemd-analyze", "timestamp", f"@{TIME_MS // 1000}")
    texts = re.findall(r"(?:Normalized form|\(in UTC\)|UNIX seconds): (.*)", shown)
    assert [*map(covers, texts)] == [True] * 3


@pytest.mark.full
def test_restic(zone, tmp_path):
    (file := tmp_path / "file").write_text("text")

    def restic(*words):
        return run("restic", "--no-cache", "-r", tmp_path / "repository", *words, RESTIC_PASSWORD="secret")

    restic("init")
    restic("backup", "--time", time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(TIME_MS // 1000)), file)
    assert covers(re.search(r"(?m)^\w{8}  (.*?)  ", restic("snapshots"))[1])
    assert covers(json.loads(restic("snapshots", "--json"))[0]["time"])
    assert covers(re.search(r" at (.*?)\)?:\n", restic("ls", "latest"))[1])
