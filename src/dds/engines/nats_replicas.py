"""Keeps the ledger's stream on the servers of the present hosts, with JetStream's own membership requests.

One step at a time: more replicas first, then the removal of a server that is no host, then fewer replicas. Beyond five hosts,
a replica that has long been offline moves to a server without one.
Source: docs/spec/hosts.md, "NATS"; docs.nats.io, "Managing JetStream: Administration" and "System Events".
"""

from __future__ import annotations

import json
import logging
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final

from dds.engines.nats_link import FAILURES, NatsLink, raise_if_cancelled
from dds.engines.nats_log import REPLICAS, REQUEST_S
from dds.primitives.errors import ConfigError, UnavailableError

REPLICAS_MAX: Final = 5  # JetStream's limit
OFFLINE_NS_MAX: Final = 600 * 10**9
UNNAMED: Final = "peer "  # precedes the peer ID of a server that has not been seen since the cluster was restarted

_log: Final = logging.getLogger("dds.ledger.cluster")


@dataclass(frozen=True, slots=True)
class Placement:
    """Servers by name, each with whether it is up to date."""

    leader: str  # of the stream
    replicas: dict[str, bool]
    servers: dict[str, bool]  # all of the cluster: a majority of them is needed to read the stream
    configured: int  # the number of replicas that the stream asks for
    abandoned: tuple[str, ...] = ()  # replicas that have long been offline

    @property
    def may_fail(self) -> int:
        return min(sum(group.values()) - len(group) // 2 - 1 for group in (self.replicas, self.servers))


@dataclass(frozen=True, slots=True)
class Step:
    replicas: int = 0  # their new number
    expel: str = ""  # a server that leaves the cluster
    relieve: str = ""  # a server whose replica moves


def next_step(found: Placement, hosts: Collection[str], unwanted: Collection[str]) -> Step | None:
    """`unwanted`: servers that were no hosts at the last look either. A newcomer may join before its approval is seen here."""
    joined = [name for name in found.servers if name in hosts]
    spare = [name for name in joined if found.servers[name] and name not in found.replicas]
    leaving = [name for name in found.servers if name not in hosts]
    if spare and len(found.replicas) < REPLICAS_MAX:
        return Step(replicas=len(found.replicas) + 1)
    if any(found.servers.get(name) and not is_current for name, is_current in found.replicas.items()):
        return None  # a replica is catching up
    if len(joined) < len(hosts):  # an unnamed server may be a host that is only offline
        unwanted = [name for name in unwanted if not name.startswith(UNNAMED)]
    if gone := sorted(set(leaving).intersection(unwanted), key=lambda name: (found.servers[name], name)):
        return Step(expel=gone[0])
    if not leaving and found.configured != (wanted := max(REPLICAS, min(len(found.replicas), len(joined)))):
        return Step(replicas=wanted)
    return Step(relieve=found.abandoned[0]) if spare and found.abandoned else None


class Replicas:
    """`user` and `system` are the local server's address with the ledger's login, and with that of the system account."""

    def __init__(self, user: str, system: str, stream: str) -> None:
        self._user, self._system = (NatsLink([address], stream, 0, REQUEST_S) for address in (user, system))
        self._stream = stream

    async def close(self) -> None:
        await self._user.close()
        await self._system.close()

    async def placement(self) -> Placement:
        """
        Raises:
            UnavailableError: the stream or the cluster has no leader.
        """
        info = await self._ask(self._user, f"$JS.API.STREAM.INFO.{self._stream}")
        stream = info.get("cluster") or {}
        answer = await self._ask(self._system, "$SYS.REQ.SERVER.PING.JSZ", {"leader_only": True})
        meta = answer.get("data", {}).get("meta_cluster") or {}
        if not (stream.get("leader") and meta.get("leader")):
            raise UnavailableError("the NATS servers have no majority")
        long_gone = [
            each["name"] for each in stream.get("replicas", ()) if each.get("offline") and each["active"] > OFFLINE_NS_MAX
        ]
        return Placement(stream["leader"], _group(stream), _group(meta), info["config"]["num_replicas"], tuple(long_gone))

    async def take(self, step: Step) -> None:
        _log.info("changing the replicas of the ledger's log: %s", step)
        if step.replicas:
            config = (await self._ask(self._user, f"$JS.API.STREAM.INFO.{self._stream}"))["config"]
            await self._ask(self._user, f"$JS.API.STREAM.UPDATE.{self._stream}", config | {"num_replicas": step.replicas})
        elif step.expel:
            field = "peer_id" if step.expel.startswith(UNNAMED) else "peer"
            await self._ask(self._system, "$JS.API.SERVER.REMOVE", {field: step.expel.removeprefix(UNNAMED)})
        else:
            await self._ask(self._user, f"$JS.API.STREAM.PEER.REMOVE.{self._stream}", {"peer": step.relieve})

    async def _ask(self, link: NatsLink, subject: str, request: object = None) -> Any:
        try:
            answer = json.loads(await link.request(subject, b"" if request is None else json.dumps(request).encode()))
        except (*FAILURES, ConfigError) as error:
            raise UnavailableError(f"NATS did not answer {subject}: {error}") from None
        finally:
            raise_if_cancelled()
        if "error" in answer:
            raise UnavailableError(f"NATS refused {subject}: {answer['error'].get('description')}")
        return answer


def _name(peer: dict[str, str]) -> str:
    """NATS puts a sentence in the place of a name that it does not know. Real names have no spaces."""
    return UNNAMED + peer["peer"] if " " in peer["name"] else peer["name"]


def _group(cluster: dict[str, Any]) -> dict[str, bool]:
    others = {_name(each): bool(each.get("current")) and not each.get("offline") for each in cluster.get("replicas") or ()}
    return {cluster["leader"]: True, **others}
