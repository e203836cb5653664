"""Small released functions that were removed, or whose arguments have changed."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from dds.api import shutdown
from dds.client.discovery.resolver import Found
from dds.client.maintenance.tiering import manifests
from dds.client.objects.renewal import RenewalOffer, RenewalResult
from dds.client.objects.revival import Confirm, Renew, Reviver
from dds.content import names, redirect_rules
from dds.content.block import child_refs
from dds.content.dagpb import PBLink
from dds.gateway import headers, interfaces
from dds.gateway.errors import Refusal
from dds.gateway.reply import GatewayRequest
from dds.ledger import machine
from dds.ledger.machine import BlockResult, Context, TxResult
from dds.ledger.params import Params
from dds.ledger.state import State
from dds.primitives import text
from dds.primitives.cid import CID
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.hashing import Buffer
from dds.primitives.ids import SegmentID
from dds.primitives.moments import When, parse_span
from dds.protocol import group
from dds.protocol.discovery import VALUES_MAX
from dds.protocol.heads import Replica
from dds.storage.fragments import image
from dds.storage.fragments.fragment_files import FragmentFiles
from dds.storage.fragments.image import Image
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.trees.source import BuiltTree
from dds.wire.discovery import DhtPlace, Kind, R, unseal
from dds.wire.manifest import SegmentRow

EAGER_EPOCH_MS: Final = 60_000


def at_end(close: Callable[[], None]) -> None:
    process = os.getpid()
    shutdown.at_end(lambda: close() if os.getpid() == process else None, set())


def time_ms_of(at: When | None, now_ms: int) -> int | None:
    return None if at is None else parse_span(at, now_ms).first_ms


def build_image(data: Buffer) -> image.Image:
    return image.build_image(data)


def refused_by(operator: DenylistFile) -> interfaces.Refused:
    return interfaces.refused_by(operator)


def default_name(root: CID, inner: str) -> str:
    return names.default_name(root, inner)


def printable(name: str) -> str:
    return text.printable(name)


def has_etag(self: GatewayRequest, etag: str) -> bool:
    return headers.matches_etag(self.header("if-none-match"), etag)


def kind_of(built: BuiltTree) -> str:
    return "directory" if built.directories else "file" if built.files else "symlink"


def names_segment(found: Found, row: SegmentRow) -> bool:
    return manifests.names_segment(found.manifest, SegmentID(row.segment_id))


def write_image(self: FragmentFiles, image: Image) -> int:
    return self.write([image])[0]


def may_vote(holder: group.Holder, replica: Replica) -> bool:
    return group.may_vote(holder, replica)


def matches_etag(if_none_match: str, etag: str) -> bool:
    return headers.lists_etag(if_none_match, etag)


def child_positions(start: int | None, links: tuple[PBLink, ...]) -> list[int | None]:
    return [ref.start for ref in child_refs(start, links)]


def parse_rules(data: bytes) -> list[redirect_rules.Rule]:
    parsed = redirect_rules.parse_rules(data)
    if parsed.problems:
        raise Refusal(500, f"could not parse _redirects: {parsed.problems[0]}", "the site's publisher can correct it")
    return list(parsed.rules)


def unseal_all(values: Iterable[bytes], place: DhtPlace, kind: Kind[R]) -> list[bytes]:
    opened = (unseal(place, value) for value in islice(values, VALUES_MAX))
    return [found[1] for found in opened if found is not None and found[0] == kind.code]


def is_eager(params: Params) -> bool:
    return params.epoch_ms < EAGER_EPOCH_MS


def apply_block(state: State, network: str, txs: Sequence[bytes], context: Context) -> BlockResult:
    return machine.apply_block(_of_network(state, network), txs, context)


def apply_raw(state: State, network: str, raw: bytes) -> TxResult:
    return machine.apply_raw(_of_network(state, network), raw)


def _of_network(state: State, network: str) -> State:
    if network != state.chain.network:
        raise ConfigError(f"the state belongs to the network {state.chain.network}, not {network}")
    return state


async def revive_and_renew(
    self: Reviver,
    contents: Sequence[CID],
    term: str,
    confirm: Confirm,
    renew: Renew,
    *,
    anchors: Mapping[CID, CID],
    adopt: bool,
) -> RenewalResult:
    """Without a function that quotes, the only way to a quote is to decline it."""

    async def quote(others: Sequence[CID]) -> RenewalOffer | None:
        offers: list[RenewalOffer] = []

        def decline(offer: RenewalOffer) -> bool:
            offers.append(offer)
            return False

        try:
            await renew(others, decline)
        except InputError:
            if not offers:
                raise
        return next(iter(offers), None)

    return await self.renew(contents, term, confirm, renew, quote, anchors=anchors, adopt=adopt)
