"""`ipfs dag import --api` against a gateway: requests as Kubo 0.40 sends them, real nodes in one process."""

from __future__ import annotations

import io
import json
import random
from pathlib import Path

import aiohttp

from dds.client.session import open_client
from dds.content.car import car_header, car_section
from dds.gateway.hosting import Settings, hosting
from dds.gateway.kubo_rpc import KuboRpc
from dds.gateway.page.token import make_token
from dds.gateway.server import Gateway, serving
from dds.primitives.cid import cid_text
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import SourceOptions
from tests.integration.gateway.test_gateway_hosting import home_of
from tests.support.network.node_sites import sites

IMPORT = "dag/import?encoding=json&pin-roots=true&stream-channels=true"


def form(**files: bytes) -> aiohttp.FormData:
    made = aiohttp.FormData()
    for name, data in files.items():
        made.add_field("file", io.BytesIO(data), filename=f"../{name}.car", content_type="application/octet-stream")
    return made


async def test_a_deployment_is_stored_whole_or_refused_with_the_reason(tmp_path: Path) -> None:
    (site := tmp_path / "site").mkdir()
    (site / "index.html").write_text("<h1>deployed</h1>")
    (site / "film").write_bytes(random.Random(1).randbytes(1_200_000))
    blocks = []
    build_dag(site, SourceOptions(), lambda block, _: blocks.append(block))
    root = blocks[-1].cid
    first, second = (
        car_header([root]) + b"".join(car_section(block.cid, block.data) for block in part) for part in (blocks[:2], blocks[2:])
    )
    async with sites(tmp_path, 16) as nodes, aiohttp.ClientSession() as session:
        home = home_of(nodes, tmp_path / "home")
        token = {}

        async def call(path: str, data: object = None, **more: str) -> tuple[int, list[dict]]:
            async with session.post(f"http://127.0.0.1:{port}/api/v0/{path}", data=data, headers=token | more) as response:
                return response.status, [json.loads(line) for line in (await response.text()).split("\n") if line]

        async with open_client(home) as client:
            async with hosting(client, home, Settings()) as port:
                assert [(await call(path, form(a=first, b=second)))[0] for path in ("version", IMPORT)] == [401, 401]
                token["Authorization"] = f"Bearer {make_token(home)}"
                assert (await call("version"))[1][0]["System"].startswith("dds/")
                cut = b'--x\r\nContent-Disposition: form-data; name="file"\r\n\r\n' + first
                for path, data, more, status, words in (
                    ("add", form(a=b"text"), {}, 501, "dag import"),
                    ("dag/import?pin-roots=false", form(a=first), {}, 400, "unpinned"),
                    (IMPORT, first, {}, 400, "multipart"),
                    (IMPORT, cut, {"Content-Type": "multipart/form-data; boundary=x"}, 400, "incomplete"),
                    (IMPORT, form(a=b"some text that is no archive"), {}, 500, "not a CAR file"),
                    (IMPORT, form(b=second), {}, 500, "lacks blocks"),
                ):
                    answered, (error,) = await call(path, data, **more)
                    assert (answered, error["Type"]) == (status, "error") and words in error["Message"], error
                assert (await client.contents(health=False)).contents == []
                assert await call(IMPORT + "&stats=true", form(a=first, b=second)) == (
                    200,
                    [
                        {"Root": {"Cid": {"/": cid_text(root)}, "PinErrorMsg": ""}},
                        {"Stats": {"BlockCount": len(blocks), "BlockBytesCount": sum(len(block.data) for block in blocks)}},
                    ],
                )
                assert [row.name for row in (await client.contents(health=False)).contents] == ["a"]
                async with session.get(f"http://127.0.0.1:{port}/ipfs/{cid_text(root)}/") as response:
                    assert await response.text() == "<h1>deployed</h1>"
            slow = Gateway(None, doors={"api": KuboRpc(client, home, keep_alive_s=0)})
            async with serving(slow, "127.0.0.1", 0) as port:  # once the response has begun, an error is its last event
                status, (error,) = await call(IMPORT, form(b=second))
                assert (status, error["Type"]) == (200, "error")
        assert list(home.spool_dir.glob("put-*")) == []
