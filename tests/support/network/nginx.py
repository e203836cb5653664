"""Real nginx with a configuration from the docs."""

from __future__ import annotations

import asyncio
import datetime
import re
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from dds.runtime.ports import free_ports
from tests.support.patience import HANG_S

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
needs_nginx = pytest.mark.skipif(NGINX is None, reason="nginx is not installed")


def write_certificate(directory: Path) -> None:
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=example.net")
    start, end = datetime.datetime(2020, 1, 1), datetime.datetime(2100, 1, 1)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, start, end).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    (directory / "fullchain.pem").write_bytes(certificate.public_bytes(pem))
    (directory / "privkey.pem").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )


def configuration_in(page: Path) -> str:
    (found,) = re.findall(r"```nginx\n(.*?)```", page.read_text(), re.DOTALL)
    return str(found)


@asynccontextmanager
async def running_nginx(configuration: str, directory: Path, replaced: dict[str, str]) -> AsyncIterator[int]:
    """Gives its TLS port. Paths in `replaced` are relative to `directory`."""
    assert NGINX is not None
    write_certificate(directory)
    (port,) = free_ports(1)
    for old, new in {"listen 443": f"listen 127.0.0.1:{port}", **replaced}.items():
        assert old in configuration
        configuration = configuration.replace(old, new)
    temporary = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\n"
        f"http {{ access_log off; {temporary} add_header X-Cache $upstream_cache_status;\n{configuration}}}"
    )
    process = await asyncio.create_subprocess_exec(NGINX, "-p", directory, "-c", "nginx.conf", "-e", "stderr")
    try:
        async with asyncio.timeout(HANG_S):
            while not (directory / "nginx.pid").exists():  # written once it listens
                assert process.returncode is None
                await asyncio.sleep(0.01)
        yield port
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
