"""Delivers an alert to a webhook or a command, and pings a heartbeat URL. Every function blocks.

Each returns the receiver's answer, or has it as its error's hint. URLs hold secrets, so neither quotes one.
Source: docs/manual/monitoring.md, "Alerts".
"""

from __future__ import annotations

import base64
import html
import json
import os
import re
import signal
import subprocess
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import Final, Literal
from urllib.parse import parse_qs, unquote, urlsplit

import msgspec

from dds import __version__
from dds.primitives.errors import ConfigError, UnavailableError
from dds.primitives.ids import SHORT_ID_CHARS
from dds.primitives.node_names import with_name
from dds.primitives.text import printable
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import Home, NodeConfig, load_node_config, private_directory

TIMEOUT_S: Final = 20.0
NOT_FOUND: Final = 127  # the shell's exit status
TEXT_CHARS_MAX: Final = 1900  # Discord takes 2,000
ANSWER_BYTES_MAX: Final = 4096  # that are read
ANSWER_CHARS_MAX: Final = 300  # that are shown
SECRET_CHARS_MIN: Final = 5  # a shorter part of a URL is a word such as "api"
GOTIFY_PRIORITIES: Final = {"problem": 8, "test": 8, "warning": 5, "resolved": 4}  # its app makes a sound from 4
NTFY_PRIORITIES: Final = {"problem": "high", "test": "high", "warning": "default", "resolved": "default"}
SETTINGS_FILE: Final = "channels.json"  # not config.toml, which is copied into backups and build homes


@dataclass(frozen=True, slots=True)
class HomeChannels:
    """The settings of a home without a node, named as in NodeConfig."""

    network: str = ""
    alert_url: str = field(default="", repr=False)
    alert_command: str = field(default="", repr=False)
    directory: str = ""


Settings = NodeConfig | HomeChannels


def sender_name(config: Settings) -> str | None:
    return config.public_name or None if isinstance(config, NodeConfig) else None


@dataclass(frozen=True, slots=True)
class Alert:
    state: Literal["problem", "warning", "resolved", "test"]
    code: str
    found: str
    todo: str
    until_ms: int | None
    node: str  # empty: a home without one
    network: str
    time_ms: int
    node_name: str | None = None

    @property
    def title(self) -> str:
        sender = with_name(f"node {self.node[:SHORT_ID_CHARS]}", self.node_name) if self.node else "home"
        return f"DDS {sender} on {self.network}: {self.state}"

    @property
    def message(self) -> str:
        text = f"Over: {self.found}" if self.state == "resolved" else self.found + (f"; {self.todo}" if self.todo else "")
        return printable(text)[: TEXT_CHARS_MAX - len(self.title)]


def call_webhook(url: str, alert: Alert) -> str:
    """Raises UnavailableError. Chat services get a code span, in which names and proposals cannot link or mention.

    A service may run under any host name, so the URL's path tells what to add for it.
    """
    quoted = f"{alert.title}\n`{alert.message.replace('`', chr(39))}`"
    chat = {"text": html.escape(quoted, quote=False), "content": quoted, "allowed_mentions": {"parse": []}}
    body = {**asdict(alert), "title": alert.title, "message": alert.message, **chat}
    headers = {"Content-Type": "application/json"}
    try:
        parts = urlsplit(url)
    except ValueError:
        raise UnavailableError("the URL is malformed") from None
    options = set(parse_qs(parts.query))
    if parts.path.endswith("/message"):  # only for Gotify: Mattermost's `priority` is not a number
        body["priority"] = GOTIFY_PRIORITIES[alert.state]
    elif re.fullmatch(r"/[\w-]{1,64}", parts.path):
        headers |= _ntfy_headers(alert, options)
    elif re.match(r"/api(/v\d+)?/webhooks/\d+/", parts.path) and "wait" not in options:
        # Otherwise Discord also reports success for a message that it drops.
        url = parts._replace(query=f"{parts.query}&wait=true".lstrip("&")).geturl()
    return _request("POST", url, json.dumps(body).encode(), headers)


def _ntfy_headers(alert: Alert, options: set[str]) -> dict[str, str]:
    """ntfy shows a body as it is, unless a template picks from it. A header would override the same option in the URL."""
    headers: dict[str, str] = {}
    if options.isdisjoint(("template", "tpl", "message", "m")):
        headers |= {"X-Template": "yes", "X-Message": "{{.message}}"}
    if options.isdisjoint(("title", "t")):
        encoded = f"=?UTF-8?B?{base64.b64encode(alert.title.encode()).decode()}?="  # RFC 2047: a header holds only ASCII
        headers["X-Title"] = alert.title if alert.title.isascii() else encoded
    if options.isdisjoint(("priority", "prio", "p")):
        headers["X-Priority"] = NTFY_PRIORITIES[alert.state]
    return headers


def ping(url: str) -> str:
    """Raises UnavailableError."""
    return _request("GET", url, None, {})


def _request(method: str, url: str, body: bytes | None, own_headers: Mapping[str, str]) -> str:
    from http.client import HTTPConnection, HTTPException, HTTPSConnection

    headers = {"User-Agent": f"dds/{__version__}", **own_headers}
    said = b""
    try:
        parts = urlsplit(url)
        if parts.username is not None:
            login = unquote(f"{parts.username}:{parts.password or ''}")
            headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
        kind = HTTPSConnection if parts.scheme == "https" else HTTPConnection
        with closing(kind(parts.hostname or "", parts.port or kind.default_port, timeout=TIMEOUT_S)) as connection:
            connection.request(method, (parts.path or "/") + (f"?{parts.query}" if parts.query else ""), body, headers)
            with connection.getresponse() as response:
                status = response.status
                with suppress(OSError, HTTPException):  # the status alone decides
                    said = response.read1(ANSWER_BYTES_MAX)
    except OSError as error:
        raise UnavailableError(f"cannot connect: {error.strerror or error}") from None
    except HTTPException, ValueError:
        raise UnavailableError("the URL is malformed, or its server does not speak HTTP") from None
    answer = _shown(said, url)
    if status >= 300:
        raise UnavailableError(f"the server answered with status {status}", hint=answer)
    return f"{status} {answer}".strip()


def _shown(said: bytes, url: str = "") -> str:
    """One short line, without the parts of `url` that a receiver repeats."""
    text = " ".join(said.decode(errors="replace").split())
    for part in sorted(re.split(r"[/?&=:@]", f"{url}/{unquote(url)}")[1:], key=len, reverse=True):
        if len(part) >= SECRET_CHARS_MIN and part not in ("message", "token", "https"):
            text = text.replace(part, "***")
    return printable(text)[:ANSWER_CHARS_MAX]


def run_command(command: str, directory: str, alert: Alert) -> str:
    """Raises UnavailableError. Only a test keeps the output: a real alert must not need a working disk."""
    from tempfile import TemporaryFile

    try:
        # Not a pipe, which a mail program's child would keep open.
        with TemporaryFile() if alert.state == "test" else open(os.devnull, "r+b") as output:
            status = _exit_status(command, directory if os.path.isdir(directory) else "/", alert, output.fileno())
            output.seek(0)
            answer = _shown(output.read(ANSWER_BYTES_MAX))
    except OSError as error:
        raise UnavailableError(f"cannot run the command: {error.strerror}") from None
    if status:
        why = ": a program was not found" if status == NOT_FOUND else ""
        raise UnavailableError(f"the command exited with status {status}{why}", hint=answer)
    return answer


def _exit_status(command: str, directory: str, alert: Alert, output: int) -> int:
    """The alert is passed on standard input and in variables, never as part of the command."""
    fields = {"STATE": alert.state, "CODE": alert.code, "TITLE": alert.title, "MESSAGE": alert.message}
    with subprocess.Popen(  # noqa: S602 - the owner has set this command
        command,
        shell=True,
        stdin=subprocess.PIPE,
        stdout=output,
        stderr=output,
        env=os.environ | {f"DDS_ALERT_{name}": value for name, value in fields.items()},
        start_new_session=True,
        cwd=directory,
    ) as process:
        try:
            process.communicate(f"{alert.title}\n{alert.message}\n".encode(), TIMEOUT_S)
        except subprocess.TimeoutExpired:
            if hasattr(os, "killpg") and hasattr(signal, "SIGKILL"):
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            process.kill()
            raise UnavailableError(f"the command took more than {TIMEOUT_S:g} s") from None
    return process.returncode


def home_settings(home: Home) -> Settings:
    """Return the channels of the home's node if it has any, and else the home's own. Raises LocalError."""
    if home.node.config_file.exists() and channels_of(config := load_node_config(home.node.config_file)):
        return config
    if not (path := home.alerts_dir / SETTINGS_FILE).exists():
        return HomeChannels()
    try:
        url, command = msgspec.json.decode(path.read_bytes(), type=tuple[str, str])
    except OSError, msgspec.DecodeError:
        raise ConfigError(f"cannot read {path}", hint="delete it, and run 'dds alerts' again") from None
    return HomeChannels(home.client_config().network, url, command, str(home.root))


def save_home_settings(home: Home, url: str, command: str) -> None:
    """Raises LocalError."""
    path = home.alerts_dir / SETTINGS_FILE
    if url or command:
        private_directory(home.alerts_dir)
        write_atomic(path, msgspec.json.encode((url, command)))
    else:
        with disk_errors(f"deleting {path}"):
            path.unlink(missing_ok=True)


def channels_of(config: Settings) -> dict[str, Callable[[Alert], str]]:
    found: dict[str, Callable[[Alert], str]] = {}
    if config.alert_url:
        found["webhook"] = partial(call_webhook, config.alert_url)
    if config.alert_command:
        found["command"] = partial(run_command, config.alert_command, config.directory or "/")
    return found
