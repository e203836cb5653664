"""The default term of each contract, in epochs: `terms/CONTRACT` in a home.

The ledger stores one term per contract, so a put with its own term must change it. The previous value is saved here, so that
the next put does not inherit the change.
Source: docs/spec/ledger.md, "Contracts".
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from dds.primitives.errors import InputError
from dds.primitives.ids import id_text, parse_id
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import private_directory


@dataclass(frozen=True, slots=True)
class StandingTerms:
    """Methods block on the disk."""

    directory: Path

    def of(self, contract: bytes) -> int | None:
        """Return the term in epochs, or None if this home has never set it."""
        try:
            text = (self.directory / id_text(contract)).read_text("ascii")
            return int(text) if int(text) > 0 else None
        except OSError, ValueError:
            return None

    def contracts(self) -> list[bytes]:
        """List the contracts, of any wallet, that have a saved term."""
        found = []
        for path in sorted(self.directory.glob("*")):
            with suppress(InputError):  # a file that is being written
                found.append(parse_id(path.name, "contract"))
        return found

    def note(self, contract: bytes, epochs: int) -> None:
        """
        Raises:
            ConfigError: it cannot be written.
        """
        if self.of(contract) != epochs:
            write_atomic(private_directory(self.directory) / id_text(contract), b"%d\n" % epochs)
