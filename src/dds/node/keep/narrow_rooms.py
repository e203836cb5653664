"""Reads what ledger/rules/room_widening.py needs, so that a node asks to widen only the rooms that the ledger would let it."""

from __future__ import annotations

from typing import Final

from dds.ledger.params import Params
from dds.ledger.records import CONTRACTS, ENDOWMENTS, Chain, Node, Segment, Standing
from dds.ledger.rules.room_widening import STEPS, Census, Payers, census_of, next_step, sibling_ids, wider_steps
from dds.ledger_client.node_entries import node_entries
from dds.ledger_client.watch import LedgerPort


def may_be_narrow(entry: Segment) -> bool:
    return entry.room is not None and entry.loss_tolerance < STEPS[-1].geometry.m


SURVEYED_NODES_MAX: Final = 1_024  # entries read for one census


class NarrowRooms:
    def __init__(self, ledger: LedgerPort) -> None:
        self._ledger = ledger
        self._counted = -1, Census(0, 0)  # with its epoch

    async def is_due(self, entry: Segment, chain: Chain, params: Params) -> bool:
        """For a movable room. Raises DDSError if the ledger is unreachable."""
        if self._counted[0] != chain.epoch:
            self._counted = chain.epoch, await self._census(chain, params)
        census, find = self._counted[1], self._ledger.find_many
        if not wider_steps(entry, census.nodes):
            return False
        found = await find([(table, each.contract) for each in entry.sponsors for table in (CONTRACTS, ENDOWMENTS)])
        if None in (contracts := found[::2]):  # the ledger was restored
            return False
        siblings = await find([(CONTRACTS, each) for each in sibling_ids(contracts[0])])
        return next_step(entry, census, Payers(contracts, found[1::2], siblings)) is not None

    async def _census(self, chain: Chain, params: Params) -> Census:
        """The newest nodes come first: most of an old network's first ones are dead."""
        members, census, enough = list[tuple[Node, Standing]](), Census(0, 0), STEPS[-1].nodes
        numbers = range(chain.nodes)[::-1][:SURVEYED_NODES_MAX]
        while numbers and census.established < enough:
            page = await node_entries(self._ledger, numbers[:enough])
            members += [(node, standing or Standing()) for node, standing in page.values() if node is not None]
            numbers, census = numbers[enough:], census_of(members, params, chain.epoch)
        return census
