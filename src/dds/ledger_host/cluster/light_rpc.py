"""Carries the calls of CometBFT's light client between members, so that no node's RPC port has to be reachable.

    new node -> bridge on loopback -> TLS, pinned keys -> another member's host -> its node's RPC on loopback

Only the three read-only calls that state sync makes are relayed, and only for members.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from typing import Any, Final, Literal

import msgspec
from aiohttp import web

from dds.engines.comet_rpc import CometRpc
from dds.ledger_client.failover import READ_TIMEOUT_S
from dds.primitives.errors import FormatError, RemoteError
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Response, Route, refusal

PATH: Final = "/v1/ledger/cometbft"
CALL_BYTES_MAX: Final = KIB
RESULT_BYTES_MAX: Final = 64 * KIB
INTERNAL_ERROR: Final = -32603  # JSON-RPC 2.0


class Call(msgspec.Struct):
    method: Literal["commit", "validators", "consensus_params"]
    params: dict[str, Any] = {}
    id: int = 0


def _parsed(raw: bytes, kind: Any = Any) -> Any:
    try:
        return msgspec.json.decode(raw, type=kind)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise FormatError(f"invalid light client call or result: {error}") from None


def relay_route(rpc: CometRpc, members: Collection[NodeID] | Callable[[], Collection[NodeID]]) -> Route:
    async def relay(request: Request) -> Response:
        if request.peer not in (members() if callable(members) else members):
            return refusal(403, "forbidden", "only ledger hosts may send this request")
        call = _parsed(request.body, Call)
        return Response(200, msgspec.json.encode(await rpc.ask(call.method, call.params)), "application/json")

    return Route("POST", PATH, relay, CALL_BYTES_MAX, RESULT_BYTES_MAX, peer_required=True)


async def _ask(peers: PeerClient, member: NodeID, call: Call) -> Any:
    body = msgspec.json.encode(call)
    return _parsed(await peers.post(member, PATH, body, max_bytes=RESULT_BYTES_MAX, timeout_s=READ_TIMEOUT_S))


async def block_hash(peers: PeerClient, member: NodeID, height: int) -> bytes:
    """
    Raises:
        RemoteError, FormatError: the member gave no valid answer.
    """
    result = await _ask(peers, member, Call("commit", {"height": str(height)}))
    try:
        return bytes.fromhex(result["signed_header"]["commit"]["block_id"]["hash"])
    except KeyError, TypeError, ValueError:
        raise FormatError("a commit has no block hash") from None


@asynccontextmanager
async def bridge(peers: PeerClient, member: NodeID) -> AsyncIterator[str]:
    """A URL on loopback that answers like the RPC of `member`."""

    async def forward(request: web.Request) -> web.Response:
        answer: dict[str, object] = {"jsonrpc": "2.0"}
        try:
            call = _parsed(await request.read(), Call)
            answer["id"] = call.id
            answer["result"] = await _ask(peers, member, call)
        except (RemoteError, FormatError) as error:
            answer["error"] = {"code": INTERNAL_ERROR, "message": "Internal error", "data": error.message}
        return web.json_response(answer)

    application = web.Application(client_max_size=CALL_BYTES_MAX)
    application.router.add_post("/", forward)
    runner = web.AppRunner(application, access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()
