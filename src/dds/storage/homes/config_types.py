"""The value types of config.toml and node.toml: their limits, and the words that error messages describe them with."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from dds.primitives.units import ARCHIVE_AFTER_DAYS_MAX, MIB
from dds.storage.disk.config_file import (
    SIZE_WORDS,
)
from dds.storage.homes.addresses import LEDGER_HOSTS_MAX

BOOTSTRAP_COUNT_MAX: Final = 1024
DOMAINS_COUNT_MAX: Final = 64
PROXIES_COUNT_MAX: Final = 256
DAY_S: Final = 86_400
TIME_S_MAX: Final = 3650 * DAY_S

Role = Literal["origin", "ssn", "asn", "ecn", "witness", "gateway"]

Label = Annotated[  # a name that is safe in logs and paths
    str,
    msgspec.Meta(
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z",
        description="a name of 1 to 63 letters, digits, '.', '_' and '-' that starts with a letter or digit",
    ),
]
Host = Annotated[
    str, msgspec.Meta(pattern=r"^[A-Za-z0-9.:_-]{1,253}\Z", description="an address of this machine, such as 192.168.1.20")
]
LanHost = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^([0-9]{1,3}(\.[0-9]{1,3}){3})?\Z", description='an IPv4 address of this machine ("" stands for all)'
    ),
]
HostPort = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^(\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9._-]{1,253}):[0-9]{1,5}\Z",
        description="an address with its port: host:port, [host]:port for IPv6",
    ),
]
_NODE_WORDS: Final = "the address of a node: NODEID@host:port, where a NodeID has 52 letters and digits"
NodeAddress = Annotated[str, msgspec.Meta(pattern=r"^[a-z2-7]{52}@.{3,260}\Z", description=_NODE_WORDS)]
LedgerAddress = Annotated[  # or none
    str,
    msgspec.Meta(
        pattern=r"^([a-z2-7]{52}@.{3,260})?\Z", description='a ledger\'s address, NODEID@host:port ("" stands for none)'
    ),
]
LedgerHosts = Annotated[tuple[NodeAddress, ...], msgspec.Meta(max_length=LEDGER_HOSTS_MAX)]
GenesisHash = Annotated[
    str,
    msgspec.Meta(pattern=r"^([0-9a-f]{64})?\Z", description="a genesis hash as 'dds ledger status' shows it: 64 hex digits"),
]
Port = Annotated[int, msgspec.Meta(ge=0, le=65_535)]
Memory = Annotated[int, msgspec.Meta(ge=MIB, le=1 << 62, description=f"{SIZE_WORDS}, at least 1 MiB", extra={"text": "size"})]
RoundTrip = Annotated[int, msgspec.Meta(ge=0, le=10_000)]  # milliseconds
ArchiveDays = Annotated[int, msgspec.Meta(ge=0, le=ARCHIVE_AFTER_DAYS_MAX)]
Peers = Annotated[tuple[NodeAddress, ...], msgspec.Meta(max_length=BOOTSTRAP_COUNT_MAX)]
Domain = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9._-]{1,253}\Z", description="a DNS name, such as example.net")]
IpNetwork = Annotated[
    str, msgspec.Meta(pattern=r"^[0-9A-Fa-f.:]{2,45}(/[0-9]{1,3})?\Z", description="an IP address or network, 172.17.0.0/16")
]
IpNetworks = Annotated[tuple[IpNetwork, ...], msgspec.Meta(max_length=PROXIES_COUNT_MAX)]
DnsResolver = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^(system|[0-9A-Fa-f.:\[\]]{2,53})?\Z",
        description='"system", or the IP address of a DNS resolver, perhaps with a port ("" stands for none)',
    ),
]
Hosts = Annotated[tuple[HostPort, ...], msgspec.Meta(max_length=BOOTSTRAP_COUNT_MAX)]
Rate = Annotated[
    int,
    msgspec.Meta(
        ge=0, le=1 << 62, description='a rate: bytes per second, or in quotes "10 Mbit" or "2 MB/s"', extra={"text": "rate"}
    ),
]
MonthlySize = Annotated[int, msgspec.Meta(ge=0, le=1 << 62, description=SIZE_WORDS, extra={"text": "monthly"})]
Url = Annotated[
    str, msgspec.Meta(pattern=r"^(?i:https?://[!-~]{1,2000})?\Z", description='an http:// or https:// URL ("" stands for none)')
]
PublicName = Annotated[  # load_node_config applies the other rules for names
    str, msgspec.Meta(pattern=r"^[^\x00-\x1f\x7f]*\Z", description="a name on one line, in quotes")
]
CommandLine = Annotated[str, msgspec.Meta(pattern=r"^[^\x00-\x1f\x7f]{0,2000}\Z", description="a command on one line")]
