"""How long puts under each contract are paid for where nobody says otherwise: `terms/CONTRACT` in a home, a number of epochs.

The ledger has one term a contract, and a put with a term of its own must change that one; what it was is kept here, so that the
next put does not inherit it. Source: docs/spec/ledger.md, "Contracts".
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from dds.primitives.errors import InputError
from dds.primitives.ids import id_text, parse_id
from dds.storage.home import private_directory, write_atomic


@dataclass(frozen=True, slots=True)
class StandingTerms:
    """Methods block on the disk."""

    directory: Path

    def of(self, contract: bytes) -> int | None:
        """In epochs; None where no put and no command of this home has set it."""
        try:
            text = (self.directory / id_text(contract)).read_text("ascii")
            return int(text) if int(text) > 0 else None
        except (OSError, ValueError):
            return None

    def contracts(self) -> list[bytes]:
        """Those that have one, of any wallet."""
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
