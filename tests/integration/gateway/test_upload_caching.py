"""Browsers must ask again for an upload within an hour, at whichever address they have got it."""

import json
import re
from pathlib import Path

from dds.client.results import PutOptions
from dds.primitives.cid import cid_text
from tests.integration.gateway.test_uploads import ANYONE, FIRST, digest, gateway
from tests.support.network.paid_network import paid_network

HOUR_S = 3600


async def test_an_upload_is_cached_for_an_hour_at_most_and_the_operators_file_for_long(tmp_path: Path) -> None:
    photo = b"a photo"
    (own := tmp_path / "own").write_bytes(b"the operator's")
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "first", ANYONE) as first:

        async def cached_s(path: str, status: int = 200, **headers: str) -> int:
            got = await first.get(path, **headers)
            assert got.status == status, path
            return max(map(int, re.findall(r"\d+", got.headers["Cache-Control"])))

        content = json.loads((await first.upload(FIRST, photo)).body)["cid"]
        assert await first.publish(FIRST, FIRST.record(content, 1, ttl_s=20 * HOUR_S)) == 200
        paths = [f"/{digest(photo)}", f"/page/blocks/{content}/{content}", f"/ipns/{FIRST.name}"]
        paths += [f"/ipfs/{content}{query}" for query in ("", "?format=raw", "?format=car", "?format=tar")]
        for path in paths * 2:  # the second response may come from the gateway's cache
            assert await cached_s(path) == HOUR_S, path
        assert await cached_s(f"/ipfs/{content}", 304, **{"If-None-Match": f'"{content}"'}) == HOUR_S
        assert await cached_s(f"/ipfs/{content}", 206, Range="bytes=1-") == HOUR_S
        stored = await first.client.put(own, PutOptions("custom", 1, 2))
        assert await cached_s(f"/ipfs/{cid_text(stored.content)}") > 300 * 24 * HOUR_S
