"""`make windows`: installs the client in Windows' Python under Wine, and uses it on a devnet of Linux nodes.

The argument is the directory that the Makefile has prepared. Not collected by pytest.
"""

import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from signal import SIGINT
from typing import Any
from urllib.parse import quote

from dds.devnet.guard import guard
from dds.storage.disk.removal import remove
from tests.support.pages import REPOSITORY
from tests.support.patience import HANG_S

TOOLS = Path(sys.argv[1]).absolute()
PYTHON = TOOLS / "python" / "python.exe"
PROGRAM = TOOLS / "python" / "Scripts" / "dds.exe"
HERE = Path(__file__).absolute().parent
# Debian's Wine has no preloader, so a randomly placed heap may cover a page that Windows has at a fixed address. That process
# then fails to start (WinError 1359). Child processes inherit this setting.
WINE = ("setarch", "--addr-no-randomize", "wine")
LOCAL = ("PYTHON", "DDS_", "PIP_")  # variables that are meant for this machine's own Python
VARIABLES = {name: value for name, value in os.environ.items() if not name.startswith(LOCAL)} | {
    "WINEPREFIX": str(TOOLS / "prefix"),
    "WINEDEBUG": "-all",
    "WINEDLLOVERRIDES": "mscoree,mshtml,winedbg.exe,winemenubuilder.exe=;ucrtbase=n,b",  # NumPy needs Microsoft's C runtime
    "LC_ALL": "C.UTF-8",
    "DDS_HOME": "hömé",
}
FILES = {
    "index.html": b"<h1>Hello</h1>\r\n",
    "Grüße/日本語 ✓.txt": b"line\nline\r\n\x1aafter the end mark",
    "Grüße/🎞/film.bin": random.Random(1).randbytes(34 << 20),  # large enough to be read twice instead of spooled
    "пусто": b"",
}
_started_s = time.monotonic()


def step(what: str) -> None:
    print(f"{time.monotonic() - _started_s:5.1f} s  {what}", flush=True)


def run(*words: object, given: bytes = b"", status: int = 0, variables: dict[str, str] = VARIABLES) -> bytes:
    """Returns standard output, or standard error if the command is expected to fail."""
    done = subprocess.run([*map(str, words)], input=given, capture_output=True, env=variables, timeout=HANG_S, check=False)
    assert done.returncode == status, f"{words}: {done.returncode}\n{done.stdout[-4000:]!r}\n{done.stderr.decode()}"
    return done.stderr if status else done.stdout


def windows(*words: object, **options: Any) -> bytes:
    return run(*WINE, PROGRAM, *words, **options)


def linux(*words: object) -> bytes:
    return run(Path(sys.executable).with_name("dds"), "--home", "net", *words, variables=dict(os.environ))


def files_of(root: str) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in Path(root).rglob("*") if path.is_file()}


@contextmanager
def wine() -> Iterator[None]:
    """Keep Wine's services running. Ending its server ends the Windows programs of this prefix too."""
    Path(VARIABLES["WINEPREFIX"]).mkdir(exist_ok=True)
    quietly: Any = {"env": VARIABLES, "stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(["wineserver", "--foreground", "--persistent"], **quietly) as server:
        try:
            subprocess.run([*WINE, "winecfg", "-v", "win10"], check=True, timeout=HANG_S, **quietly)
            yield
        finally:
            server.send_signal(SIGINT)


def install() -> None:
    """pip evaluates the markers, and finds no compiler. The libraries are there already, from wheels.

    The install is editable, because Wine takes a minute to copy all modules into a wheel and out of it.
    """
    shutil.copytree(REPOSITORY / "src", "checkout/src", ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
        shutil.copy(REPOSITORY / name, "checkout")
    for old in (TOOLS / "python" / "Lib" / "site-packages").glob("*dds*"):
        assert remove(old)
    run(*WINE, PYTHON, "-m", "pip", "install", "--no-index", "--no-build-isolation", "--editable", "./checkout")
    about = json.loads(windows("version", "--json"))
    assert (about["platform"][:7], about["erasure"], about["hashing"]) == ("Windows", "numpy", "hashlib"), about


def join() -> None:
    invitation = linux("network", "invite", "--gift", 50, "--yes").split()[-1].decode()
    for refused in (("node", "run"), ("network", "join", invitation, "--node")):
        assert b"needs Linux" in windows(*refused, status=2)
    assert b"joined" in windows("network", "join", invitation)
    assert json.loads(windows("doctor", "--json"))["ok"]


def put() -> str:
    for name, data in FILES.items():
        Path("Straße", name).parent.mkdir(parents=True, exist_ok=True)
        Path("Straße", name).write_bytes(data)
    content = windows("put", "Straße", "--yes", "--class", "standard").decode().strip()
    assert content == linux("cid", "Straße").split()[0].decode()
    assert "日本語 ✓.txt" in windows("ls", f"{content}/Grüße").decode()
    piped = windows("put", "-", "--yes", given=FILES["Grüße/日本語 ✓.txt"]).decode().strip()
    assert linux("get", piped, "-o", "-") == windows("get", piped, "-o", "-") == FILES["Grüße/日本語 ✓.txt"]
    return content


def publish() -> str:
    Path("blog").mkdir()
    Path("blog/index.html").write_bytes(b"First post\n")
    address = windows("publish", "blog", "--name", "blog", "--yes").decode().strip()
    assert linux("get", f"{address}/index.html", "-o", "-") == b"First post\n"
    return address


def manage(content: str) -> None:
    assert windows("renew", content, "--term", "90d", "--yes")
    listed = windows("list").decode()
    assert "Straße" in listed and "blog" in listed, listed
    Path("passphrase").write_text("several unrelated words\n")
    windows("key", "backup", "keys.age", "--passphrase-file", "passphrase")
    windows("--home", "restored", "key", "restore", "keys.age", "--passphrase-file", "passphrase")
    assert content.encode() in windows("--home", "restored", "list", "--json")


def use_python() -> None:
    run(*WINE, PYTHON, HERE / "program.py", "link")
    assert linux("get", Path("link").read_text(), "-o", "-") == b"a secret\r\n\x1a"


def stay_inside(content: str) -> None:
    """A link suggests the name of the output."""
    name = "sub\\..\\..\\escaped"
    assert b"Windows cannot use" in windows("get", f"dds://{content}/index.html?filename={quote(name)}", status=2)


def region_with_data(content: str) -> str:
    """A region may hold only parity, and a read without it would decode nothing."""
    segments = json.loads(linux("stat", content, "--json"))["segments"]
    regions = [{holder["region"] for holder in each["holders"] if holder["index"] < each["k"]} for each in segments]
    return min(set.intersection(*regions) - {"region-0"})


def get(content: str) -> None:
    assert linux("devnet", "status").count(b"stopped") == 4
    got = json.loads(windows("--home", "restored", "get", content, "-o", "Köpie", "--json"))
    assert files_of("Köpie") == FILES and got["decoded_stripes"] > 0, got


def serve(content: str, address: str) -> None:
    token, opener = windows("gateway", "token").decode().strip(), urllib.request.build_opener(urllib.request.ProxyHandler({}))
    words = [*WINE, str(PROGRAM), "--json", "gateway", "run", "--port", "0"]
    pipes: Any = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)  # Wine passes on no other kind reliably
    gateway = subprocess.Popen(words, env=VARIABLES, **pipes)  # it ends with Wine
    started = gateway.stdout.readline()
    assert started, gateway.stderr.read()
    url = f"http://127.0.0.1:{json.loads(started)['port']}"

    def ask(method: str, path: str, body: bytes | None = None) -> bytes:
        request = urllib.request.Request(url + path, body, {"Authorization": f"Bearer {token}"}, method=method)
        try:
            with opener.open(request, timeout=HANG_S) as answer:
                return answer.read()
        except urllib.error.HTTPError as error:
            return error.read()

    for name, data in FILES.items():
        assert ask("GET", f"/ipfs/{content}/{quote(name)}") == data, name
    assert ask("GET", f"{address}/index.html") == b"First post\n"
    upload = "/page/home/uploads/" + json.loads(ask("POST", "/page/home/uploads"))["upload"]
    assert b"Windows cannot use" in ask("PUT", f"{upload}/files/..%5Cescaped", b"x")
    assert json.loads(ask("PUT", f"{upload}/files/{quote('Grüße')}", b"x"))["name"] == "Grüße"


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory(prefix="dds-") as scratch,
        guard(Path(scratch, "net")),
        ThreadPoolExecutor() as pool,
        wine(),
    ):
        os.chdir(scratch)
        step("pip install, and a devnet of 20 nodes")
        devnet = pool.submit(linux, "devnet", "up")
        install()
        devnet.result()
        step("network join, doctor; names, locks, key files and sockets")
        files = pool.submit(run, *WINE, PYTHON, HERE / "files.py")
        join()
        step("put")
        content = put()
        files.result()
        step("publish, renew, list, key; Python")
        python = pool.submit(use_python)
        address = publish()
        manage(content)
        python.result()
        step("get and the gateway, with four nodes down")
        linux("devnet", "outage", "--region", region_with_data(content))
        gateway = pool.submit(serve, content, address)
        stay_inside(content)
        get(content)
        gateway.result()
    step("the client works in Windows' Python under Wine")
