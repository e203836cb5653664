"""Keeps operations on segments away from content that is still in its publisher's log. Source: docs/spec/log.md, "Posts"."""

from __future__ import annotations

from dds.primitives.cid import cid_text
from dds.primitives.errors import UnavailableError
from dds.wire.log import LOGGED_CLASS
from dds.wire.manifest import Manifest


def check_packed(manifest: Manifest) -> None:
    """Raise UnavailableError if the object has no segment on the ledger yet."""
    if manifest.class_name == LOGGED_CLASS:
        raise UnavailableError(
            f"{cid_text(manifest.content)} is still in its publisher's log of small objects, so it has no segment yet",
            hint="try again once its publisher has packed it; to keep it yourself now, get it and put it with --segment",
        )
