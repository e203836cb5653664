"""CRC-32 (the polynomial of zlib and gzip) from ISA-L: the checksum of all data at rest.

It detects disk errors; hashes detect tampering. Every byte that a node writes or reads passes through here, so the library
matters: zlib takes 0.2 to 0.5 ms per MiB, ISA-L 0.02. The values are the same.
"""

from __future__ import annotations

from isal.isal_zlib import crc32

__all__ = ["crc32"]
