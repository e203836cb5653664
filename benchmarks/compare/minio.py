"""A MinIO cluster for benchmarks: 16 processes with one directory each, coded as 10 of 16.

MinIO is licensed under the AGPL, so it only runs beside DDS. Call `isolation.isolate()` before `Cluster.start`.
"""

from __future__ import annotations

import ipaddress
import os
import secrets
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from benchmarks.compare import work
from benchmarks.compare.isolation import add_loopback_address
from benchmarks.compare.programs import TOOLS, Programs
from benchmarks.compare.results import Failed
from dds.runtime.ports import free_ports

PROGRAM: Final = Path(os.environ.get("MINIO") or TOOLS / "minio/bin/minio")
ADDRESS: Final = "192.0.2.1"  # a documentation address (RFC 5737) on loopback: in a container MinIO refuses 127.x peers
REGION: Final = "us-east-1"
SETTINGS: Final = {
    "MINIO_UPDATE": "off",
    "MINIO_CALLHOME_ENABLE": "off",
    "MINIO_BROWSER": "off",
    "MINIO_CI_CD": "1",  # allows drives on the root disk
    "MINIO_STORAGE_CLASS_STANDARD": f"EC:{work.NODES_OUT}",
    "MINIO_ERASURE_SET_DRIVE_COUNT": str(work.TOTAL),
}
HEALTH_TIMEOUT_S: Final = 5


class Cluster:
    """Stops with the exit stack of `programs`, whose `daemons` maps its directories to processes."""

    def __init__(self, root: Path, programs: Programs, *, tls: bool = False) -> None:
        self.access_key, self.secret_key = "benchmark", secrets.token_hex(16)
        self.certificate = root / "certs/public.crt" if tls else None
        self.drives = [root / f"drive-{number}" for number in range(work.TOTAL)]
        self._root, self._programs, self._ports = root, programs, free_ports(work.TOTAL)
        self._urls = [f"{'https' if tls else 'http'}://{ADDRESS}:{port}" for port in self._ports]
        self.url = self._urls[0]  # the S3 endpoint: the process of the first drive

    def start(self) -> None:
        add_loopback_address(ADDRESS)
        if self.certificate:
            _write_certificate(self.certificate)
        self._programs.environment.update(SETTINGS, MINIO_ROOT_USER=self.access_key, MINIO_ROOT_PASSWORD=self.secret_key)
        endpoints = [f"{url}{drive}" for url, drive in zip(self._urls, self.drives, strict=True)]
        for port, drive in zip(self._ports, self.drives, strict=True):
            drive.mkdir()
            options = ("--address", f"{ADDRESS}:{port}", "--certs-dir", self._root / "certs")
            self._programs.start(drive, PROGRAM, "server", *options, *endpoints)
        self.wait_for_nodes()

    def wait_for_nodes(self) -> None:
        """Wait until a write reaches every drive; with fewer drives, MinIO would do less work per write."""
        self._programs.wait_until("all MinIO drives", self._all_drives_online)

    def make_bucket(self, name: str) -> None:
        self.curl("--request", "PUT", f"{self.url}/{name}")

    def curl(self, *argv: str | Path) -> str:
        """Send signed requests. The signature does not cover the body, which spares both sides a SHA-256."""
        return self._programs.run(
            *("curl", "--disable", "--silent", "--show-error", "--fail", "--fail-early", "--http1.1"),
            *(("--cacert", self.certificate) if self.certificate else ()),
            *("--aws-sigv4", f"aws:amz:{REGION}:s3", "--user", f"{self.access_key}:{self.secret_key}"),
            *("--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", *argv),
        )

    def _all_drives_online(self) -> bool:
        try:
            self.curl("--max-time", str(HEALTH_TIMEOUT_S), *(f"{url}/minio/health/cluster" for url in self._urls))
            info = self.curl("--max-time", str(HEALTH_TIMEOUT_S), f"{self.url}/minio/admin/v3/storageinfo")
        except Failed:
            return False
        return info.count('"state":"ok"') == work.TOTAL


def _write_certificate(path: Path) -> None:
    """Write a self-signed certificate under the names that MinIO reads; it trusts its own."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, ADDRESS)])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(ADDRESS))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    path.parent.mkdir()
    path.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    path.with_name("private.key").write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
