"""The home of a working key, and the one line of text from which it is made. Source: docs/spec/keys.md."""

from __future__ import annotations

import base64
import zlib
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import msgspec

from dds.primitives.errors import InputError
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.primitives.units import KIB
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.storage.homes.keyfile import create_key
from dds.storage.homes.working_key import KeyInfo, write_key_info

VARIABLE: Final = "DDS_BUILD_KEY"
PREFIX: Final = "dds-build-1."
SECRET_BYTES_MAX: Final = 256 * KIB  # decompressed
SITE_FILE: Final = "build-site"  # in the home: the name of the only site that it publishes


class BuildSecret(msgspec.Struct, frozen=True, omit_defaults=True):
    site: str  # the only one that it publishes, if any
    seed: Annotated[bytes, msgspec.Meta(min_length=SEED_BYTES, max_length=SEED_BYTES)]
    config: ClientConfig
    info: KeyInfo | None = None  # None: a build key that the ledger does not know

    def __repr__(self) -> str:
        return f"BuildSecret({self.site})"

    def text(self) -> str:
        """zlib's checksum notices damage. The alphabet needs no quoting, and CI systems can mask it."""
        packed = zlib.compress(msgspec.json.encode(msgspec.structs.replace(self, config=replace(self.config, directory=""))))
        return PREFIX + base64.urlsafe_b64encode(packed).decode().rstrip("=")

    def make_home(self, directory: Path) -> Home:
        """The key is written last, so a home that has it is complete."""
        home = Home.open(directory)
        if not home.identity_file.exists():
            write_client_config(home.config_file, self.config)
            write_atomic(home.root / SITE_FILE, self.site.encode())
            if self.info is not None:
                write_key_info(home, self.info)
                set_catalog_mode(home, CatalogMode.RESTORING)
            create_key(home.identity_file, self.seed)
        return home

    def home_below(self, home: Home) -> Home:
        """Create a separate home for this key inside `home`, independent of its other contents."""
        return self.make_home(home.root / "build-keys" / SigningKey(self.seed).public.hex()[:16])


def parse_secret(text: str, source: str = VARIABLE) -> BuildSecret:
    """
    Raises:
        InputError: invalid or truncated. The message never quotes it.
    """
    bare, inflater = "".join(text.split()).strip("\"'"), zlib.decompressobj()
    try:
        raw = inflater.decompress(base64.urlsafe_b64decode(bare.removeprefix(PREFIX) + "=="), SECRET_BYTES_MAX)
        if bare.startswith(PREFIX) and inflater.eof:
            return msgspec.json.decode(raw, type=BuildSecret)
    except ValueError, zlib.error, msgspec.DecodeError:
        pass
    if source != VARIABLE:
        raise InputError(f"{source} holds no working key, or only a part of one", hint="copy the whole line from 'dds key add'")
    raise InputError(f"{VARIABLE} is not a build key, or is incomplete", hint="set it to the line that 'dds site key' printed")


def build_site_of(home: Home) -> str:
    """Return the site's name; empty if this is not a build server's home, or is from an earlier release."""
    path = home.root / SITE_FILE
    with disk_errors(f"reading {path}"):
        return path.read_text(errors="replace").strip() if path.exists() else ""
