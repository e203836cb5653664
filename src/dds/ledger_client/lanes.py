"""Reads the disks of both lanes, for protocol/archive.py. Source: docs/spec/tiering.md, "Geometry"."""

from __future__ import annotations

from dds.erasure.geometry import ARCHIVES, Geometry
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import read_disks, read_offered
from dds.placement.roles import ASN, SSN
from dds.protocol.archive import Lanes, archive_geometry


async def read_lanes(ledger: LedgerClient) -> Lanes:
    return Lanes(await read_disks(ledger, SSN), await read_disks(ledger, ASN))


async def read_archive(ledger: LedgerClient, setting: str, data_bytes: int = 0) -> Geometry:
    """The geometry of class archive for a home whose config.toml has `archive = setting`."""
    if setting in ARCHIVES:
        return ARCHIVES[setting]
    offered = await read_offered(ledger, ASN)
    return archive_geometry(offered.disks, data_bytes)
