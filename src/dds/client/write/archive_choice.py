"""Chooses a put's class with regard to the archive: whether the network has one, and its geometry.

Source: docs/spec/tiering.md, "Geometry".
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

from dds.client.discovery.network import Network
from dds.client.payment.put_payment import NO_NODES
from dds.client.payment.registry import NodeCounts
from dds.client.results import PutOptions, on_network
from dds.client.write.class_choice import Choice, choose_class
from dds.erasure.geometry import ARCHIVE_CLASS, ARCHIVES
from dds.placement.policy import Facts, Policy
from dds.placement.roles import ASN, more_nodes
from dds.primitives.errors import LedgerRefused
from dds.protocol.archive import ARCHIVE_NODES_MIN, archive_geometry, usual_archive_geometry
from dds.protocol.space import Disk
from dds.storage.homes.home import ClientConfig
from dds.storage.trees.source_facts import STREAM


async def choose_with_archive(
    source: Path | BinaryIO | Facts,
    options: PutOptions,
    policy: Policy,
    network: Network,
    config: ClientConfig,
    counts: NodeCounts,
) -> Choice:
    """Like `choose_class`. The ledger is asked only if that chooses class archive.

    Raises:
        LedgerRefused: the creator named class archive, and the network has too few archive nodes.
    """
    choice = await choose_class(source, options, policy, has_archive=True)
    if choice.options.class_name != ARCHIVE_CLASS:
        return choice
    is_named = choice.decision is None
    disks = await _archive_disks(choice.options, network, config, counts)
    if is_named or disks is None or len(disks) >= ARCHIVE_NODES_MIN:
        data_bytes = choice.facts.size_bytes or 0
        choice = replace(choice, options=_fitted(choice.options, config, disks, data_bytes))
        if sized := _weaker(choice.options, disks, data_bytes):
            choice = replace(choice, sized=sized, weaker=sized, is_narrowed=True)
        if is_named or len(network.candidates(ARCHIVE_CLASS)) >= choice.geometry.n:
            return choice
    return await choose_class(source, options, policy, has_archive=False)


async def choice_for_move(options: PutOptions, network: Network, config: ClientConfig, data_bytes: int) -> Choice:
    """Fill in the geometry of class archive for a move. Raises like `choose_with_archive`."""
    disks = await _archive_disks(options, network, config, NodeCounts(network.now_ms))
    options = _fitted(options, config, disks, data_bytes)
    sized = _weaker(options, disks, data_bytes)
    return Choice(options, STREAM, None, "", sized=sized, weaker=sized, is_narrowed=bool(sized))


def _weaker(options: PutOptions, disks: list[Disk] | None, data_bytes: int) -> str:
    if disks is None or (options.k, options.m) == (usual := usual_archive_geometry(disks, data_bytes)):
        return ""
    return (
        f"the archive nodes lack the space for {usual} fragments, so it is stored at {options.k}+{options.m}: it survives "
        f"the loss of any {options.m} nodes. When there is room, 'dds tier move --to archive' widens it"
    )


async def _archive_disks(options: PutOptions, network: Network, config: ClientConfig, counts: NodeCounts) -> list[Disk] | None:
    """None unless they decide the geometry."""
    if options.class_name != ARCHIVE_CLASS or options.k is not None or config.archive in ARCHIVES or not config.ledger:
        return None
    offered = await counts.offered(network.ledger(config.ledger_access), ASN, None)
    return offered.disks


def _fitted(options: PutOptions, config: ClientConfig, disks: list[Disk] | None, data_bytes: int) -> PutOptions:
    if disks is None:
        return on_network(options, config)
    if len(disks) < ARCHIVE_NODES_MIN:
        raise LedgerRefused(  # the same refusal as a reservation's
            NO_NODES,
            f"class archive needs {ARCHIVE_NODES_MIN} archive nodes, but the network has {len(disks)}",
            hint=f"choose another class; or {more_nodes(ASN, ARCHIVE_NODES_MIN)}",
            needed=ARCHIVE_NODES_MIN,
            known=len(disks),
            role=ASN,
        )
    k, m = archive_geometry(disks, data_bytes)
    return replace(options, k=k, m=m)
