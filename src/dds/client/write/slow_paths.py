"""Warns, once for each process, where a put falls back to pure Python."""

from __future__ import annotations

import logging
from functools import cache

from dds.content.chunking import is_fastcdc_compiled
from dds.runtime.logs import TOLD


@cache
def warn_if_chunking_is_slow() -> None:
    if not is_fastcdc_compiled():
        logging.getLogger(TOLD).warning(
            "the library fastcdc is not compiled here, so private puts and --chunker fastcdc are slow; "
            "install a C compiler, then run: pip install --force-reinstall --no-cache-dir --no-deps fastcdc"
        )
