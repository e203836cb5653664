"""`make container`: builds the Dockerfile with buildah on a base from mmdebstrap, and runs a node and a gateway from the image.

It needs root, but no registry and no container engine. The containers are chroots on the machine's network, so what
compose.yaml says about ports, capabilities and restarts is not run. Not collected by pytest.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from dds.runtime.ports import free_ports
from tests.e2e.devnet_cli import Program, wait_until
from tests.support.pages import REPOSITORY

PYTHON = (REPOSITORY / ".python-version").read_text().strip()
BUILDS_FASTCDC = "poetry-core", "setuptools", "wheel", "cython"
USER_ID = 1000
WAIT_S = 90
DOMAIN = "gateway.test"
PAGE = "<h1>From a container</h1>"


def output(*command):
    return subprocess.run([*map(str, command)], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


class Image:
    """`directory` keeps the base, the libraries and buildah's storage."""

    def __init__(self, directory):
        self.directory = directory
        self.buildah = "buildah", "--root", directory / "storage", "--runroot", directory / "run"

    def build(self):
        base = self.directory / "base.tar"
        if not base.exists():
            python = self.directory / "local"  # as in the official image, Python is in /usr/local
            where = "--prefix", python, "--relocate-prefix=/usr/local", "--override-channels", "--channel=conda-forge"
            output("micromamba", "create", "--quiet", "--yes", *where, f"python={PYTHON}", "python-gil")
            hook = f"--customize-hook=sync-in {python} /usr/local"
            output("mmdebstrap", "--quiet", "--variant=minbase", hook, "bookworm", base.with_stem("unfinished"))
            base.with_stem("unfinished").rename(base)
        output(*self.buildah, "rm", "--all")
        if "localhost/base" not in output(*self.buildah, "images"):
            empty = output(*self.buildah, "from", "scratch")
            output(*self.buildah, "add", "--quiet", empty, base, "/")
            output(*self.buildah, "commit", "--quiet", "--rm", empty, "base")
        # This machine's pip fetches the libraries, since the base has none of its settings.
        wheels = self.directory / "wheels"
        locks = [f"--requirement={REPOSITORY}/requirements/{name}.txt" for name in ("build", "runtime")]
        output(sys.executable, "-m", "pip", "download", "--no-deps", *locks, "--dest", wheels)
        output(sys.executable, "-m", "pip", "download", *BUILDS_FASTCDC, "--dest", wheels)
        (wheels / "pip.conf").write_text("[global]\nno-index = true\nfind-links = /etc/xdg/pip\n")
        options = "--isolation=chroot", "--pull-never", "--build-arg=BASE=localhost/base", f"--volume={wheels}:/etc/xdg/pip:ro"
        subprocess.run([*self.buildah, "build", *options, "--layers", "--tag=dds", REPOSITORY], check=True)

    @contextmanager
    def started(self, volume, *words, invitation=""):
        """Run a new container, which shares only the volume with earlier ones."""
        volume.mkdir(exist_ok=True)
        os.chown(volume, USER_ID, USER_ID)
        entrypoint = json.loads(output(*self.buildah, "inspect", "--type=image", "dds"))["OCIv1"]["config"]["Entrypoint"]
        name = output(*self.buildah, "from", "--pull-never", "dds")
        output(*self.buildah, "config", "--volume=/data-", name)  # or buildah 1.28 prefers an anonymous volume to ours
        options = "--isolation=chroot", f"--volume={volume}:/data", f"--env=INVITATION={invitation}"
        command = *self.buildah, "run", *options, name, "--", *entrypoint, *words
        container = psutil.Popen([*map(str, command)], stdin=subprocess.DEVNULL)
        try:
            yield container
        finally:
            for each in container.children(recursive=True) if container.poll() is None else ():
                with suppress(psutil.NoSuchProcess):
                    each.kill()
            container.wait()
            output(*self.buildah, "rm", name)


def process_in(container, name):
    return next(each for each in container.children(recursive=True) if each.name() == name)


def is_alive(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


def stop(container):
    init = process_in(container, "tini")
    processes = [init, *init.children(recursive=True)]
    assert init.uids().effective == USER_ID
    init.terminate()
    assert container.wait(WAIT_S) == 0
    wait_until(lambda: not any(map(is_alive, processes)))


def until(container, condition):
    deadline = time.monotonic() + WAIT_S
    while not (found := condition()):
        assert container.poll() is None and time.monotonic() < deadline
        time.sleep(0.3)
    return found


def check_node(image, volume, member):
    state = volume / "home/node/state.json"
    words = "node", "--advertise", f"127.0.0.1:{free_ports(1)[0]}"

    def in_foreground():
        with suppress(FileNotFoundError, psutil.Error):
            said = json.loads(state.read_text())
            return "DDS_UNIT" in psutil.Process(said["pid"]).environ() and said["id"]

    with image.started(volume, *words) as container:
        assert container.wait(WAIT_S) == 2, "it has no invitation"
    nodes = set()
    for invitation in member.text("network", "invite", "--gift", 2000, "--yes"), "":
        with image.started(volume, *words, invitation=invitation) as container:
            nodes.add(until(container, in_foreground))
            stop(container)
        assert not state.exists(), "a clean stop removes it"
    assert len(nodes) == 1
    assert nodes.pop() in json.dumps(member.json("market", "asks", "--all"))


def check_gateway(image, volume, member, content):
    port, http, https = free_ports(3)
    caddy = "local_certs", "skip_install_trust", "default_bind 127.0.0.1", f"http_port {http}"
    options = [DOMAIN, "--port", port, "--https-port", https, "--dns=", *(f"--caddy-option={each}" for each in caddy)]
    root = volume / ".local/share/caddy/pki/authorities/local/root.crt"

    def page(host):
        curl = "curl", "-sm20", "--noproxy", "*", "--cacert", root, "--resolve", f"{host}:127.0.0.1", f"https://{host}/"
        return subprocess.run(curl, capture_output=True, text=True, check=False).stdout

    def serves():
        return page(f"{content}.ipfs.{DOMAIN}:{https}") == PAGE

    with image.started(volume, "gateway", *options, invitation=member.text("network", "invite")) as container:
        until(container, lambda: page(f"{DOMAIN}:{https}"))
        assert not serves()
        with (volume / "home/gateway.toml").open("a") as file:
            file.write(f'publisher = ["{member.json("wallet", "show")["account"]}"]\n')
        process_in(container, "tini").send_signal(signal.SIGHUP)
        until(container, serves)
        stop(container)
    authority = root.read_bytes()
    with image.started(volume, "gateway", DOMAIN, "--publisher", "mistyped") as container:
        assert container.wait(WAIT_S) == 2
    with image.started(volume, "gateway") as container:
        until(container, serves)
        assert root.read_bytes() == authority
        process_in(container, "caddy").kill()
        assert container.wait(WAIT_S) == 1


def check(image):
    with tempfile.TemporaryDirectory() as directory:
        scratch = Path(directory)
        (scratch / "index.html").write_text(PAGE)
        member = Program(scratch / "member")
        try:
            member.json("devnet", "up", "--nodes", 3)
            check_gateway(image, scratch / "gateway", member, member.text("put", scratch / "index.html"))
            check_node(image, scratch / "node", member)
        finally:
            member.attempt("devnet", "down", "--purge")


if __name__ == "__main__":
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # under nohup it is ignored, and the entry point could not trap it
    built = Image(Path(sys.argv[1]).absolute())
    built.directory.mkdir(parents=True, exist_ok=True)
    built.build()
    check(built)
    print("the image runs a node and a gateway without root, from an invitation and one volume, and stops cleanly")
