"""Reads the disks of both lanes, for protocol/archive.py. Source: docs/spec/tiering.md, "Geometry"."""

from __future__ import annotations

from dds.erasure.geometry import ARCHIVE, ARCHIVES, Geometry
from dds.ledger.records import UPGRADE
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import read_disks, read_offered
from dds.placement.roles import ASN, SSN
from dds.protocol.archive import Lanes, archive_geometry


async def read_lanes(ledger: LedgerClient) -> Lanes | None:
    """None before rules 11, under which class archive has a fixed geometry."""
    upgrade = await ledger.find(UPGRADE, b"")
    if upgrade is None or upgrade.version < Rules.V11:
        return None
    return Lanes(await read_disks(ledger, SSN), await read_disks(ledger, ASN))


async def read_archive(ledger: LedgerClient, setting: str, data_bytes: int = 0) -> Geometry:
    """The geometry of class archive for a home whose config.toml has `archive = setting`."""
    if setting in ARCHIVES:
        return ARCHIVES[setting]
    offered = await read_offered(ledger, ASN)
    return archive_geometry(offered.disks, data_bytes) if offered.rules >= Rules.V11 else ARCHIVE
