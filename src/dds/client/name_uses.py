"""What commands do with a name, as far as that decides how typed_names.py reads it."""

from __future__ import annotations

from typing import Final, NamedTuple


class Use(NamedTuple):
    is_for_one_version: bool = False
    is_whole: bool = False  # it takes no path inside an object
    takes_removed: bool = False
    is_final: bool = False  # it gives content away or removes it, so it never picks one of several sources


READ: Final = Use(is_for_one_version=True)
SHARE: Final = Use(is_for_one_version=True, is_final=True)
BROWSE: Final = Use()
ONE_OBJECT: Final = Use(is_for_one_version=True, is_whole=True)
ALL_OBJECTS: Final = Use(is_whole=True)
RESTORE: Final = Use(takes_removed=True)
REMOVE: Final = Use(takes_removed=True, is_final=True)
