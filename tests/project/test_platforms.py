"""Client code reaches what differs between systems only through dds.platforms, and servers say that they need Linux."""

import ast
import re
from pathlib import Path

import pytest
import typer
from packaging.requirements import Requirement

from dds import platforms
from dds.apps.cli import main
from dds.apps.cli.admin import version
from dds.apps.cli.common import linux_only
from dds.client.alerts.channels import home_settings
from dds.storage.homes.home import Home
from setup import DEPENDENCIES, dependencies

SOURCE = Path(platforms.__file__).parents[1]
LINUX_ONLY = (  # paths that start so
    "platforms/", "devnet/", "node/", "ledger_host/", "engines/", "storage/fragments/",
    "runtime/daemon_metrics.py", "runtime/pidfds.py", "runtime/processes.py", "runtime/signals.py", "transport/borrowing.py",
    "apps/cli/start.py", "apps/cli/warm.py", "apps/cli/admin/systemd_units.py", "apps/cli/admin/top.py",
    "apps/cli/ledgers/ledger_host.py", "apps/cli/nodes/node_run.py", "gateway/workers.py", "runtime/relay.py",
    "runtime/stand_in.py", "runtime/succession.py", "apps/cli/admin/server_setup.py", "runtime/early_reloads.py",
)  # fmt: skip
PORTABLE = {  # names that mean the same on every system. `os.open` is not one: on Windows it translates line ends.
    "os": """DirEntry F_OK O_APPEND O_CREAT O_EXCL O_RDONLY O_RDWR O_TRUNC O_WRONLY PathLike R_OK SEEK_END SEEK_SET W_OK X_OK
        _exit access chdir close cpu_count devnull dup dup2 environ fdopen fsdecode fsencode fspath fstat fsync ftruncate getcwd
        getpid link listdir lseek lstat makedirs mkdir path read readlink replace rmdir scandir sep stat stat_result strerror
        curdir pardir supports_effective_ids truncate unlink urandom utime walk write""",
    "signal": "SIGINT SIGTERM SIG_DFL SIG_IGN default_int_handler getsignal signal",
    "select": "",
    "mmap": "PAGESIZE mmap",
}
POSIX_ONLY = re.compile(
    r"^ *(import|from) (fcntl|grp|pwd|resource|termios|tty|uvloop)\b"
    r"|^ *from (os|signal|select|mmap) import (?!PathLike$)"
    r"|(?<![\w.])os\.\w+\([^()]*dir_fd=|\bloop(\(\))?\.add_(reader|writer|signal_handler)\b|\bAF_UNIX\b|_unix_(server|connection)\b"
    r"|\.st_(uid|gid|blocks)\b",
    re.MULTILINE,
)
ATTRIBUTE = re.compile(rf"\b({'|'.join(PORTABLE)})\.(\w+)")


def unportable(text: str) -> list[str]:
    """A name that the same file asks `hasattr` about is allowed."""
    found = [match[0].strip() for match in POSIX_ONLY.finditer(text)]
    imported = re.findall(rf"(?m)^ *import ({'|'.join(PORTABLE)})$", text)
    for module, name in ATTRIBUTE.findall(text) if imported else ():
        if module in imported and name not in PORTABLE[module].split() and f'hasattr({module}, "{name}")' not in text:
            found.append(f"{module}.{name}")
    return found


def test_client_code_makes_no_call_that_windows_lacks() -> None:
    paths = [path for path in SOURCE.rglob("*.py") if not path.relative_to(SOURCE).as_posix().startswith(LINUX_ONLY)]
    found = {str(path.relative_to(SOURCE)): names for path in paths if (names := unportable(path.read_text()))}
    assert len(paths) > 500 and not found, f"use dds.platforms, or add a portable name to PORTABLE: {found}"


@pytest.mark.parametrize(
    "line",
    [
        "import fcntl",
        "os.pread(fd, 1, 0)",
        "os.open(path, 0)",
        "os.stat(name, dir_fd=fd)",
        "signal.SIGHUP",
        "loop.add_reader(3)",
    ],
)
def test_a_planted_call_is_found(line: str) -> None:
    assert unportable(f"import os\nimport signal\n{line}\n")


def test_both_implementations_have_the_same_names() -> None:
    windows = ast.parse((SOURCE / "platforms" / "windows.py").read_text())
    listed = next(node.value for node in windows.body if isinstance(node, ast.Assign) and node.targets[0].id == "__all__")
    assert ast.literal_eval(listed) == platforms.posix.__all__


def test_linux_installs_every_library_and_other_systems_omit_three() -> None:
    declared = list(map(Requirement, DEPENDENCIES))
    omitted = {
        system: tuple(each.name for each in declared if each.marker and not each.marker.evaluate({"sys_platform": system}))
        for system in ("darwin", "linux", "win32")
    }
    assert omitted == version.OMITTED_ON and omitted["linux"] == ()


@pytest.mark.parametrize(
    ("system", "left_out"),
    [
        (("linux", "glibc", "2.34"), []),
        (("linux", "glibc", "2.31"), ["opendht"]),
        (("linux", "musl", "1.2.5"), ["opendht", "pyrage"]),
        (("linux", "", ""), ["opendht", "pyrage"]),  # an unknown C library
        (("darwin", "", ""), []),
    ],
)
def test_a_library_without_a_wheel_for_the_c_library_is_left_out(system: tuple[str, ...], left_out: list[str]) -> None:
    assert [Requirement(line).name for line in DEPENDENCIES if line not in dependencies(*system)] == left_out


def test_every_rule_about_linux_applies_to_a_command() -> None:
    def functions(app: typer.Typer) -> list:
        inner = [each for group in app.registered_groups for each in functions(group.typer_instance)]
        return inner + [each.callback.__wrapped__ for each in app.registered_commands]

    declared = functions(main.build())
    assert set(map(linux_only.rule_for, declared)) == {None, *linux_only.NEEDS}


@pytest.mark.parametrize("words", ["node init", "ledger run", "devnet up", "daemon start", "network create town", "s3 run"])
def test_servers_refuse_other_systems(
    words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(platforms, "IS_LINUX", False)
    assert main.run(["--home", str(tmp_path / "home"), *words.split()]) == 2
    assert "needs Linux" in capsys.readouterr().err and not (tmp_path / "home").exists()


@pytest.mark.parametrize("words", ["alerts", "node alerts"])
def test_alert_channels_are_set_on_any_system_without_a_node(
    words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(platforms, "IS_LINUX", False)
    home = Home.open(tmp_path / "home")
    home.config_file.write_text('network = "village"\n')
    alerts = ["--home", str(home.root), *words.split()]
    assert main.run([*alerts, "--command", "cat > told", "--test"]) == 0
    assert "alerts from this home arrive here" in (home.root / "told").read_text()
    assert main.run([*alerts, "--heartbeat", "http://127.0.0.1/beat"]) == 2 and "only a node" in capsys.readouterr().err
    assert home_settings(home).alert_command == "cat > told"
