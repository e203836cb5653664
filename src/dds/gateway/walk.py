"""Resolves a path through directories, symbolic links and data blocks, and records the blocks that prove it.

Every block of a response is fetched through `Reading`, which checks it against the denylist.
Source: the IPFS specification of the path gateway, "Content resolution".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from dds.client.read.handles import ContentHandle
from dds.client.read.opened import OpenedContent, open_ref
from dds.content.block import Ref
from dds.content.dag_path import follow
from dds.content.entry_tables import parse_for_lookup
from dds.content.names import name_text
from dds.content.nodes import SymlinkNode
from dds.content.reader import EMPTY_BLOCK, resolve
from dds.gateway.errors import Refusal
from dds.gateway.interfaces import Refused
from dds.primitives.cid import CID, DAG_CBOR, DAG_PB, RAW, codec_of, digest_of
from dds.primitives.errors import ContentRefused, InputError, NoEntryError
from dds.primitives.foreign_cid import DAG_JSON, cid_in_text, inline_block, is_kept, kept_cid, split_cid, why_unkept

CID_V0_HEAD: Final = b"\x12\x20"
DATA_CODECS: Final = (DAG_CBOR, DAG_JSON)
LINKS_FOLLOWED_MAX: Final = 40  # symbolic links in one path, as in Linux
LOOKUPS_MAX: Final = 1024  # names in one path, with those that its links add
SYMLINK_BLOCK_BYTES_MAX: Final = 8192  # a larger block is not parsed to see whether it is a link


@dataclass(frozen=True, slots=True)
class Step:
    """A CID on the path, as its link spelled it, and the location of its block."""

    spelled: bytes
    ref: Ref

    @property
    def text(self) -> str:
        return cid_in_text(self.spelled)

    @property
    def codec(self) -> int:
        return codec_of(CID(self.spelled)) if is_kept(self.spelled) else split_cid(self.spelled).codec


@dataclass(slots=True)
class Found:
    """A resolved path. `steps`: the root, then the target of each name. `proof`: every block needed to resolve it, in order,
    except the final one.
    """

    steps: list[Step]
    proof: list[tuple[bytes, bytes]] = field(default_factory=list)

    @property
    def end(self) -> Step:
        return self.steps[-1]

    @property
    def roots(self) -> str:
        return ",".join(step.text for step in self.steps)


class Reading:
    """One object for one request, restricted by the denylist. Implements `Held` (client/read/opened.py)."""

    def __init__(self, held: ContentHandle, root: Step, refused: Refused, saw: Callable[[CID, Ref, bytes], None]) -> None:
        self.root, self.shelf = held.root, held.shelf
        self._held, self._root, self._refused, self._saw = held, root, refused, saw
        self._on_path: set[CID] = set()  # checked already; each check costs a system call

    def at(self, step: Step) -> Reading:
        """Return a Reading whose paths start at `step`."""
        return Reading(self._held, step, self._refused, self._saw)

    def is_served(self, cid: CID) -> bool:
        return self._refused(cid) is None

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """
        Raises:
            ContentRefused: a block is on the denylist. DDSError: fetching failed.
        """
        for ref in refs:
            if ref.cid not in self._on_path and (refused := self._refused(ref.cid)) is not None:
                raise ContentRefused(refused[1])
        return await self._held.fetch(refs)

    def in_background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self._held.in_background(work)

    async def follow(self, names: Sequence[bytes], *, start: Found | None = None, is_last_followed: bool = True) -> Found:
        """Like `find`, but follows symbolic links that stay within the root, and records no proof.

        Raises:
            NoEntryError: no such path, or a link leaves the root or loops. Otherwise as `find`.
        """
        steps = list((start or await self.find([])).steps)
        rest, links, lookups = list(reversed(names)), 0, len(names)
        while rest:
            if steps[-1].codec in DATA_CODECS:
                return Found(steps + (await self.at(steps[-1]).find(rest[::-1])).steps[1:])
            name = rest.pop()
            if name == b"..":
                if len(steps) == 1:
                    raise NoEntryError("a symbolic link on this path points outside the content")
                steps.pop()
                continue
            await self._enter(found := Found([steps[-1]]), name)
            step = found.end
            self._check(step.ref.cid)
            target = await self._link_target(step) if rest or is_last_followed else None
            if target is None:
                steps.append(step)
                continue
            if target.startswith(b"/"):
                raise NoEntryError(f"the symbolic link {name_text(name)!r} points outside the content")
            parts = [part for part in target.split(b"/") if part not in (b"", b".")]
            links, lookups = links + 1, lookups + len(parts)
            if links > LINKS_FOLLOWED_MAX or lookups > LOOKUPS_MAX:
                raise NoEntryError("too many levels of symbolic links")
            rest += reversed(parts)
        return Found(steps)

    async def _link_target(self, step: Step) -> bytes | None:
        if step.codec != DAG_PB:
            return None
        block = inline_block(step.ref.cid)
        block = (await self.fetch([step.ref]))[0] if block is None else block
        node = parse_for_lookup(step.ref, block) if len(block) <= SYMLINK_BLOCK_BYTES_MAX else None
        return node.target if isinstance(node, SymlinkNode) else None

    async def find(self, names: Sequence[bytes]) -> Found:
        """Resolve a path.

        Raises:
            NoEntryError: the path does not exist. Refusal: part of it is denied, or it ends inside a data block.
            Whatever fetching raises.
        """
        self._check(self._root.ref.cid)
        found, rest = Found([self._root]), tuple(names)
        while rest:
            if found.end.codec in DATA_CODECS:
                rest = await self._follow_data(found, rest)
            else:
                await self._enter(found, rest[0])
                rest = rest[1:]
            self._check(found.end.ref.cid)
        return found

    async def open(self, step: Step, name: str = "") -> OpenedContent:
        """Open the file or directory at `step`."""
        return await open_ref(self, step.ref, name)

    async def block(self, ref: Ref) -> bytes:
        """Return a block, which may be inlined in its CID. Its links are remembered, since the client may request them next."""
        held = b"" if ref.cid == EMPTY_BLOCK else inline_block(ref.cid)
        if held is not None:
            return held
        block = (await self.fetch([ref]))[0]
        self._saw(self.root.cid, ref, block)
        return block

    async def _enter(self, found: Found, name: bytes) -> None:
        """Advance by one name in a directory."""
        steps, block = resolve(found.end.ref, [name]), None
        while True:
            try:
                wanted = next(steps) if block is None else steps.send(block)
            except StopIteration as stop:
                ref: Ref = stop.value
                break
            block = await self.block(wanted)
            found.proof.append((_spelled(wanted.cid, found.proof, found.end), block))
        found.steps.append(_step(_spelled(ref.cid, found.proof, None), ref))

    async def _follow_data(self, found: Found, names: tuple[bytes, ...]) -> tuple[bytes, ...]:
        """Advance to the next link in a data block, and return the rest of the path."""
        block = await self.block(found.end.ref)
        link, rest = follow(block, names)
        if link is None:
            raise Refusal(501, "this path ends inside a data block", "request the whole block instead")
        found.proof.append((found.end.spelled, block))
        found.steps.append(_step(link, Ref(CID(link), None)))
        return rest

    def _check(self, cid: CID) -> None:
        if cid not in self._on_path and (refused := self._refused(cid)) is not None:
            raise Refusal(*refused)
        self._on_path.add(cid)


def _step(spelled: bytes, ref: Ref) -> Step:
    kept = kept_cid(spelled)
    if kept is None and inline_block(CID(spelled)) is None:
        raise InputError(f"{cid_in_text(spelled)} is {why_unkept(spelled)}")
    return Step(spelled, ref._replace(cid=kept or ref.cid))


def _spelled(cid: CID, proof: Sequence[tuple[bytes, bytes]], end: Step | None) -> bytes:
    """Return a CID as the last block spells it, since version 0 is parsed as version 1."""
    if end is not None and cid == end.ref.cid:
        return end.spelled
    if codec_of(cid) != DAG_PB or not proof:
        return cid
    block, short = proof[-1][1], CID_V0_HEAD + digest_of(cid)
    return short if block.find(cid) < 0 <= block.find(short) else cid


def is_data(step: Step) -> bool:
    """Whether it is an IPLD data block rather than a file or directory."""
    return step.codec not in (RAW, DAG_PB)
