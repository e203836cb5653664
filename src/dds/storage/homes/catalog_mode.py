"""Whether a home keeps its catalog on the network: one word in the file `catalog-sync`.

It is not in the catalog, whose loss it must outlive.
"""

from __future__ import annotations

from enum import StrEnum

from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import Home


class CatalogMode(StrEnum):
    UNSET = "unset"  # off, until a catalog of this identity is found on the network
    ON = "on"
    RESTORING = "restoring"  # on, but the network's catalog is unread, so an empty local one proves nothing
    OFF = "off"

    @property
    def is_on(self) -> bool:
        return self in (CatalogMode.ON, CatalogMode.RESTORING)


def catalog_mode(home: Home) -> CatalogMode:
    """An unknown word counts as RESTORING, which assumes the least."""
    with disk_errors(f"reading {home.catalog_mode_file}"):
        try:
            return CatalogMode(home.catalog_mode_file.read_text().strip())
        except FileNotFoundError:
            return CatalogMode.UNSET
        except ValueError:
            return CatalogMode.RESTORING


def set_catalog_mode(home: Home, mode: CatalogMode) -> None:
    if catalog_mode(home) != mode:
        write_atomic(home.catalog_mode_file, f"{mode}\n".encode())
