"""Small released functions that were removed, or whose arguments have changed."""

from __future__ import annotations

import os
from collections.abc import Callable

from dds.api import shutdown
from dds.client.discovery.resolver import Found
from dds.client.maintenance.tiering import manifests
from dds.content import names
from dds.gateway import headers, interfaces
from dds.gateway.reply import GatewayRequest
from dds.primitives import text
from dds.primitives.cid import CID
from dds.primitives.hashing import Buffer
from dds.primitives.ids import SegmentID
from dds.storage.fragments import image
from dds.storage.fragments.fragment_files import FragmentFiles
from dds.storage.fragments.image import Image
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.trees.source import BuiltTree
from dds.wire.manifest import SegmentRow


def at_end(close: Callable[[], None]) -> None:
    process = os.getpid()
    shutdown.at_end(lambda: close() if os.getpid() == process else None, set())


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
