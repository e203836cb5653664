"""The programs that benchmarks/latency.py runs on lab hosts: a web server, a browser and a session of the Python client."""

from __future__ import annotations

import asyncio
import json
import os
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from http.client import HTTPConnection
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

BROWSER_CONNECTIONS = 6
POST_BYTES = 2048


class Handler(SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True


def serve(address: str, port: str) -> None:
    ThreadingHTTPServer.request_queue_size = 64
    ThreadingHTTPServer((address, int(port)), Handler).serve_forever()


def browse(server: str, path: str) -> None:
    """Fetch a page, then all that it embeds. Prints the seconds and a hash of the bodies."""
    own = threading.local()

    def get(name: str) -> bytes:
        if not hasattr(own, "connection"):
            own.connection = HTTPConnection(server)
        own.connection.request("GET", path + name, headers={"Accept": "*/*" if name else "text/html"})
        return bytes(own.connection.getresponse().read())

    began = time.monotonic()
    with ThreadPoolExecutor(BROWSER_CONNECTIONS) as pool:
        page = pool.submit(get, "").result()
        bodies = [page, *pool.map(get, re.findall('src="(.*?)"', page.decode("latin-1")))]
    print(json.dumps([time.monotonic() - began, sha256(b"".join(bodies)).hexdigest()]))


async def session(idle_s: str, *steps: str) -> None:
    """Each step is "put" or a ContentID to read. Prints the seconds and the ContentID of each."""
    from dds.api.client import Client

    results = []
    async with Client() as client:
        await asyncio.sleep(float(idle_s))
        for step in steps:
            began, content = time.monotonic(), step
            if step == "put":
                content = (await client.put(os.urandom(POST_BYTES), max_cost="1")).content
            else:
                assert len(await client.read(content)) == POST_BYTES
            results.append((time.monotonic() - began, content))
    print(json.dumps(results))


async def timeline(*contents: str) -> None:
    """Read all at once. Prints the seconds."""
    from dds.api.client import Client

    async with Client() as client:
        await client.read(contents[0])  # loads the code
        began = time.monotonic()
        assert {len(each) for each in await asyncio.gather(*map(client.read, contents[1:]))} == {POST_BYTES}
        print(time.monotonic() - began)


if __name__ == "__main__":
    program, *arguments = sys.argv[1:]
    if program in ("session", "timeline"):
        asyncio.run((session if program == "session" else timeline)(*arguments))
    else:
        (serve if program == "serve" else browse)(*arguments)
