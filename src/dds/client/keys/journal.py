"""The progress of successions, on the ledger. Source: docs/spec/keys.md, "Succession"."""

from __future__ import annotations

from typing import Final

from dds.client.discovery.network import Network
from dds.client.keys.ring import Ring
from dds.client.objects.restore_points import RestorePoints
from dds.primitives.keys import SigningKey

AMOUNT_BYTES: Final = 8


class Journal:
    """A succession's progress, as restore points of the root: no thief can write them, and every machine reads them.
    `root`: if `network` has another key.
    """

    def __init__(self, network: Network, account: bytes, root: SigningKey | None = None) -> None:
        self._begun = RestorePoints(network, f"succession/{account.hex()}/begun", root)
        self._finished = RestorePoints(network, f"succession/{account.hex()}/finished", root)
        self._settings = RestorePoints(network, f"succession/{account.hex()}/settings", root)

    async def balance(self) -> int | None:
        """What the old key had when it began."""
        point = await self._begun.newest()
        return None if point is None else int.from_bytes(point.note, "big")

    async def begun_ms(self) -> int | None:
        point = await self._begun.newest()
        return None if point is None else point.time_ms

    async def begin(self, balance: int) -> None:
        await self._begun.mark(balance.to_bytes(AMOUNT_BYTES, "big"))

    async def settings(self) -> bytes | None:
        """The old key's last settings, which the ledger forgets when it sets them back."""
        point = await self._settings.newest()
        return None if point is None else point.note

    async def note_settings(self, settings: bytes) -> None:
        await self._settings.mark(settings)

    async def spent(self) -> int | None:
        """What the heir had paid for storage when it ended; None if that was not recorded."""
        point = await self._finished.newest()
        return int.from_bytes(point.note, "big") if point and point.note else None

    async def finished_ms(self) -> int | None:
        point = await self._finished.newest()
        return None if point is None else point.latest_ms

    async def finish(self, spent: int | None = None) -> None:
        await self._finished.mark(b"" if spent is None else spent.to_bytes(AMOUNT_BYTES, "big"))


async def is_unfinished(network: Network, ring: Ring, heir: bytes) -> bool:
    """Whether the succession that leads to a key still has to be repeated. `network`: the root's."""
    formers = [account for account, key in ring.keys.items() if key.heir == heir] + [network.key.public] * (ring.heir == heir)
    return bool(formers) and await Journal(network, formers[0]).finished_ms() is None
