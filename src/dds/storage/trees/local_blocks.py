"""Finds the blocks of a download in the files that are already on disk.

Only hashes decide: sizes merely rule files out, and locations only say where to look. Files and small directories are built
again as a put would build them, so that not even their inner blocks are fetched. Symbolic links are never followed, and
whatever cannot be read counts as absent. Source: docs/spec/transfers.md, "Resuming a get".
"""

from __future__ import annotations

import os
import stat
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Final, NamedTuple, TypeVar

from dds import platforms
from dds.content.block import Block, Built, Ref
from dds.content.builder import FileBuilder, PostOrder, SizeOnly, build_directory, build_symlink, measure_fixed_file
from dds.content.chunking import CHUNKERS, FIXED, make_chunker, read_chunks
from dds.content.dagpb import PBNode, decode_node, encode_node
from dds.content.events import KeptFile
from dds.content.expand import Part, Whole
from dds.content.leaves import leaf_block
from dds.content.nodes import FileNode, parse_node
from dds.content.reader import Request
from dds.content.unixfs import NO_METADATA, DataType, Metadata, UnixFSData, encode_metadata, encode_unixfs
from dds.primitives.cid import CID, DAG_PB, RAW, codec_of, matches
from dds.primitives.errors import DDSError
from dds.primitives.units import BLOCK_BYTES_MAX, KIB, MIB
from dds.storage.trees.named_path import check_local_name
from dds.storage.trees.overlay import OPEN_DIRECTORY, DirectoryCursor, entries_of
from dds.storage.trees.restoring import restored_forms

T = TypeVar("T")

REBUILT_BYTES_MAX: Final = 64 * MIB  # the block of a larger directory costs little to fetch, compared with its files
REBUILT_DEPTH_MAX: Final = 8
NODES_CACHED_BYTES_MAX: Final = 8 * MIB
LINK_BYTES_MIN: Final = 40
_READ: Final = os.O_RDONLY | platforms.O_NOFOLLOW | platforms.O_NOWAIT


class _NoMatchError(Exception):
    """A comparison is given up."""


class BlockLocation(NamedTuple):
    """A block is `head`, then `size_bytes` from `start` of the file at `path`, then `tail`."""

    path: tuple[bytes, ...]
    start: int
    size_bytes: int
    head: bytes
    tail: bytes


def location_of(request: Request, block: bytes) -> BlockLocation:
    """Where a get of a whole tree writes the block's data. A block without any, such as a directory, is all `head`."""
    with suppress(DDSError):  # the get itself reports a malformed block
        node = parse_node(request.ref.cid, block)
        if isinstance(node, FileNode) and node.inline:
            head, _, tail = block.partition(node.inline)
            start = request.role.offset if isinstance(request.role, Part) else 0
            return BlockLocation(request.path, start, len(node.inline), head, tail)
    return BlockLocation((), 0, 0, block, b"")


class LocalBlocks:
    """One local tree, which is at `root` below `directory_fd`. Methods block on the disk; use one thread at a time."""

    def __init__(self, directory_fd: int, root: tuple[bytes, ...], *, is_staged: bool, file_name: bytes = b"") -> None:
        """`file_name`: where content that is a single file lies, if `root` is empty."""
        self._file_path = (file_name,) if file_name else ()
        self.is_staged = is_staged
        self.found_bytes = 0
        self._directory_fd = directory_fd
        self._root = root
        # A chunker, and whether dates or modes are stored. The last one that matched comes first.
        self._layouts = [(chunker, has_metadata) for chunker in CHUNKERS for has_metadata in (True, False)]
        self._nodes: dict[CID, bytes] = {}  # built from local files
        self._nodes_bytes = 0
        self._budget_bytes = 0  # left for the directory that is being built
        self._is_stopped = False

    def stop(self) -> None:
        """Make a running `find` return soon; hashing one file may take hours."""
        self._is_stopped = True

    def find(self, requests: Sequence[Request]) -> dict[Request, bytes | KeptFile]:
        """Return the verified blocks, and the files that are complete."""
        return self._each(requests, self._find, lambda request: self._nodes.get(request.ref.cid))

    def at(self, locations: Mapping[CID, BlockLocation]) -> dict[CID, bytes]:
        """Return the blocks that are at these locations, verified."""

        def read(request: Request, name: bytes, directory_fd: int) -> bytes:
            location = locations[request.ref.cid]
            with _opened(name, _READ, directory_fd) as fd:
                block = location.head + platforms.pread(fd, location.size_bytes, location.start) + location.tail
            if not matches(request.ref.cid, block):
                raise _NoMatchError
            return block

        requests = [Request(Ref(cid), each.size_bytes, Whole(path=each.path)) for cid, each in locations.items()]
        return {request.ref.cid: block for request, block in self._each(requests, read).items()}

    def statuses(self, requests: Iterable[Request]) -> dict[Request, os.stat_result]:
        """What is at their paths, if anything."""
        return self._each(requests, lambda request, name, fd: platforms.lstat(name, dir_fd=fd))

    def with_same_bytes(self, roots: Mapping[Request, bytes]) -> dict[Request, KeptFile]:
        """Given the verified root blocks of entries, return the files that differ at most in their dates and modes."""

        def compare(request: Request, name: bytes, directory_fd: int) -> KeptFile:
            node = parse_node(request.ref.cid, roots[request])
            with _opened(name, _READ, directory_fd) as fd:
                if not (isinstance(node, FileNode) and self._has_bytes(node, fd)):
                    raise _NoMatchError
            self.found_bytes += node.filesize
            return KeptFile(name, node.filesize, self.is_staged, node.metadata)

        return self._each(roots, compare)

    def _has_bytes(self, node: FileNode, fd: int) -> bool:
        if os.fstat(fd).st_size != node.filesize:
            return False
        if node.inline or not node.links:
            return platforms.pread(fd, len(node.inline) + 1, 0) == node.inline
        if max(node.sizes) <= BLOCK_BYTES_MAX:  # its links lead to leaves, so any chunker may have cut them
            return self._has_leaves(node, fd)
        last: deque[Block] = deque(maxlen=1)
        for chunker in CHUNKERS if node.metadata != NO_METADATA else ():  # otherwise `find` has tried
            self._build_file(fd, chunker, PostOrder(lambda block, position: last.append(block)), NO_METADATA)
            if decode_node(last[0].data).links == node.links:
                return True
        return False

    def _has_leaves(self, node: FileNode, fd: int) -> bool:
        offset = 0
        for link, size_bytes in zip(node.links, node.sizes, strict=True):
            forms = _leaf_forms(link.cid, platforms.pread(fd, size_bytes, offset))
            if self._is_stopped or not any(matches(link.cid, each) for each in forms):
                return False
            offset += size_bytes
        return True

    def _each(
        self,
        requests: Iterable[Request],
        look: Callable[[Request, bytes, int], T],
        otherwise: Callable[[Request], T | None] = lambda request: None,
    ) -> dict[Request, T]:
        """`look` gets each request with its entry's name and open directory."""
        found: dict[Request, T] = {}
        with closing(DirectoryCursor(self._directory_fd)) as cursor:
            for request in requests:
                path = (*self._root, *request.path) or self._file_path
                with suppress(OSError, DDSError, _NoMatchError):
                    if path:
                        _check_names(path)
                        cursor.go(path[:-1])
                        found[request] = look(request, path[-1], cursor.fd)
                if request not in found and (other := otherwise(request)) is not None:
                    found[request] = other
        return found

    def size_of(self, path: tuple[bytes, ...], bytes_max: float) -> tuple[int, int]:
        """Count the file bytes and the entries at `path`, unverified, until they reach `bytes_max`."""
        size_bytes = 0
        count = 0
        path = (*self._root, *path) or self._file_path
        waiting = [path] if path else []
        with closing(DirectoryCursor(self._directory_fd)) as cursor:
            while waiting and size_bytes < bytes_max:
                path = waiting.pop()
                with suppress(OSError, DDSError):
                    _check_names(path)
                    cursor.go(path[:-1])
                    status = platforms.lstat(path[-1], dir_fd=cursor.fd)
                    count += 1
                    if stat.S_ISDIR(status.st_mode):
                        cursor.down(path[-1])
                        waiting += [(*path, name) for name, _ in entries_of(cursor.fd)]
                    else:
                        size_bytes += status.st_size
        return int(min(size_bytes, bytes_max)), count

    def _find(self, request: Request, name: bytes, directory_fd: int) -> bytes | KeptFile:
        ref = request.ref
        role = request.role
        status = platforms.lstat(name, dir_fd=directory_fd)
        if stat.S_ISREG(status.st_mode):
            with _opened(name, _READ, directory_fd) as fd:
                if isinstance(role, Part):
                    return self._leaf(ref, role, fd)
                if isinstance(role, Whole) and not role.file_only:
                    metadata = self._stored_with(ref, fd, status.st_size)
                    self.found_bytes += status.st_size
                    return KeptFile(role.name, status.st_size, self.is_staged, metadata if self.is_staged else NO_METADATA)
        elif isinstance(role, Whole) and ref.cid not in self._nodes and 0 < (ref.tsize or 0) <= REBUILT_BYTES_MAX:
            self._budget_bytes = (ref.tsize or 0) + LINK_BYTES_MIN
            self._build(name, directory_fd, 0)
        raise _NoMatchError

    def _leaf(self, ref: Ref, part: Part, fd: int) -> bytes:
        if part.offset >= 0 and part.size <= BLOCK_BYTES_MAX:
            for block in _leaf_forms(ref.cid, platforms.pread(fd, part.size, part.offset)):
                if matches(ref.cid, block):
                    self.found_bytes += part.size
                    return block
        raise _NoMatchError

    def _stored_with(self, ref: Ref, fd: int, size_bytes: int) -> Metadata:
        """Return the date and mode with which a file has this CID. Raises _NoMatchError if there are none."""
        if codec_of(ref.cid) == RAW:
            if size_bytes <= BLOCK_BYTES_MAX:
                data = platforms.pread(fd, size_bytes + 1, 0)
                if len(data) == size_bytes and matches(ref.cid, data):
                    return NO_METADATA
        elif size_bytes <= (ref.tsize or -1) <= size_bytes + size_bytes // KIB + KIB:  # inner blocks add less than that
            for layout in self._layouts:
                chunker, has_metadata = layout
                metadata = (self._as_restored_file if has_metadata else self._as_plain_file)(ref, fd, size_bytes, chunker)
                if metadata is not None:
                    self._layouts.sort(key=layout.__ne__)
                    return metadata
        raise _NoMatchError

    def _as_plain_file(self, ref: Ref, fd: int, size_bytes: int, chunker: str) -> Metadata | None:
        built = self._build_file(fd, chunker, PostOrder(self._keep))
        return NO_METADATA if built.cid == ref.cid and built.filesize == size_bytes else None

    def _as_restored_file(self, ref: Ref, fd: int, size_bytes: int, chunker: str) -> Metadata | None:
        """Only a root has the date and mode, so one reading serves for all that the content may state."""
        endings = {encode_metadata(each): each for each in restored_forms(os.fstat(fd))}
        extra_bytes = (ref.tsize or 0) - measure_fixed_file(SizeOnly(), size_bytes, NO_METADATA).tsize
        # No chunker makes fewer chunks than the fixed one. An ending may add a byte to the length before it.
        if extra_bytes < 0 or (chunker == FIXED and extra_bytes > max(map(len, endings)) + 1):
            return None
        last: deque[Block] = deque(maxlen=1)
        built = self._build_file(fd, chunker, PostOrder(lambda block, position: last.append(block)), NO_METADATA)
        bare = decode_node(last[0].data)
        root_bytes = (ref.tsize or 0) - built.tsize + last[0].size_bytes
        for ending, metadata in endings.items():
            root = encode_node(PBNode(bare.links, (bare.data or b"") + ending))
            if built.filesize == size_bytes and len(root) == root_bytes and matches(ref.cid, root):
                return metadata
        return None

    def _build(self, name: bytes, directory_fd: int, depth: int) -> Built:
        status = platforms.lstat(name, dir_fd=directory_fd)
        is_file = stat.S_ISREG(status.st_mode)
        self._budget_bytes -= LINK_BYTES_MIN + (status.st_size if is_file else 0)
        if self._budget_bytes < 0 or depth > REBUILT_DEPTH_MAX or self._is_stopped:
            raise _NoMatchError
        if stat.S_ISLNK(status.st_mode):
            return build_symlink(PostOrder(self._keep), platforms.readlink(name, dir_fd=directory_fd))
        with _opened(name, _READ if is_file else OPEN_DIRECTORY, directory_fd) as fd:
            if is_file:
                chunker, _ = self._layouts[0]
                return self._build_file(fd, chunker, PostOrder(self._keep))
            entries = {each: self._build(each, fd, depth + 1) for each, _ in entries_of(fd)}
        return build_directory(PostOrder(self._keep), entries)

    def _build_file(self, fd: int, chunker: str, out: PostOrder, of_leaves: Metadata | None = None) -> Built:
        offset = 0

        def read(size_bytes: int) -> bytes:
            nonlocal offset
            if self._is_stopped:
                raise _NoMatchError
            data = platforms.pread(fd, size_bytes, offset)
            offset += len(data)
            return data

        builder = FileBuilder(out, of_leaves)
        for chunk in read_chunks(read, make_chunker(chunker)):
            builder.take(leaf_block(chunk, of_leaves), len(chunk))
        return builder.finish()

    def _keep(self, block: Block, position: int) -> None:
        if codec_of(block.cid) == DAG_PB and block.cid not in self._nodes:
            if self._nodes_bytes > NODES_CACHED_BYTES_MAX:
                self._nodes.clear()
                self._nodes_bytes = 0
            self._nodes[block.cid] = block.data
            self._nodes_bytes += block.size_bytes


def _check_names(path: Sequence[bytes]) -> None:
    """On Windows a valid name in content may be a device, or lead elsewhere."""
    for name in path:
        check_local_name(name)


def _leaf_forms(cid: CID, data: bytes) -> Iterator[bytes]:
    """The blocks that may hold these bytes. Imported content often wraps its leaves in dag-pb."""
    if codec_of(cid) == RAW:
        yield data
    else:
        for kind in DataType.FILE, DataType.RAW:
            yield encode_node(PBNode((), encode_unixfs(UnixFSData(kind, data=data, filesize=len(data)))))


@contextmanager
def _opened(name: bytes, flags: int, directory_fd: int) -> Iterator[int]:
    fd = platforms.open(name, flags, dir_fd=directory_fd)
    try:
        yield fd
    finally:
        os.close(fd)
