"""`make bench`: every benchmark, printed as a table of ratios. `python -m benchmarks codec` runs one of them."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable

from benchmarks.rows import Row, print_head, print_rows


def _codec() -> Iterable[Row]:
    from benchmarks import codec

    return codec.run()


def _transport() -> Iterable[Row]:
    from benchmarks import transport

    return transport.rows()


def _network() -> Iterable[Row]:
    from benchmarks import network

    return network.run()


def _repair() -> Iterable[Row]:
    from benchmarks import repair

    return repair.run()


def _edge() -> Iterable[Row]:
    from benchmarks import edge

    return edge.run()


def _gateway() -> Iterable[Row]:
    from benchmarks import gateway

    return gateway.run()


def _viral() -> Iterable[Row]:
    from benchmarks import viral

    return viral.run()


def _ledger_abci() -> Iterable[Row]:
    from benchmarks import ledger_abci

    return ledger_abci.run()


def _ledger() -> Iterable[Row]:
    from benchmarks import ledger

    return ledger.run()


def _placement() -> Iterable[Row]:
    from benchmarks import placement

    return placement.run()


def _announce() -> Iterable[Row]:
    from benchmarks import announce

    return announce.run()


def _findable() -> Iterable[Row]:
    from benchmarks import findable

    return findable.run()


def _findable_simulated() -> Iterable[Row]:
    from benchmarks import findable_simulated

    return findable_simulated.run()


def _posts() -> Iterable[Row]:
    from benchmarks import posts

    return posts.run()


def _startup() -> Iterable[Row]:
    from benchmarks import startup

    return startup.run()


def _catalog() -> Iterable[Row]:
    from benchmarks import catalog

    return catalog.run()


def _versions() -> Iterable[Row]:
    from benchmarks import versions

    return versions.run()


def _second_put() -> Iterable[Row]:
    from benchmarks import second_put

    return second_put.run()


def _nightly_backup() -> Iterable[Row]:
    from benchmarks import nightly_backup

    return nightly_backup.run()


def _many_files() -> Iterable[Row]:
    from benchmarks import many_files

    return many_files.run()


def _ledger_bytes() -> Iterable[Row]:
    from benchmarks import ledger_bytes

    return ledger_bytes.run()


def _scale() -> Iterable[Row]:
    from benchmarks import scale

    return scale.run()


def _stored() -> Iterable[Row]:
    from benchmarks import stored

    return stored.run()


def _large_node() -> Iterable[Row]:
    from benchmarks import large_node

    return large_node.run()


def _durability() -> Iterable[Row]:
    from benchmarks import durability

    return durability.run()


def _durability_default() -> Iterable[Row]:
    from benchmarks import durability

    return durability.default_rows()


def _wide() -> Iterable[Row]:
    from benchmarks import wide

    return wide.run()


def _proofs() -> Iterable[Row]:
    from benchmarks import proofs

    return proofs.run()


def _attacks() -> Iterable[Row]:
    from benchmarks import attacks

    return attacks.run()


SUITES: dict[str, Callable[[], Iterable[Row]]] = {
    "codec": _codec,
    "transport": _transport,
    "network": _network,
    "repair": _repair,
    "edge": _edge,
    "viral": _viral,
    "gateway": _gateway,
    "ledger-abci": _ledger_abci,
    "ledger": _ledger,
    "placement": _placement,
    "announce": _announce,
    "findable": _findable,
    "findable-simulated": _findable_simulated,
    "posts": _posts,
    "startup": _startup,
    "versions": _versions,
    "second-put": _second_put,
    "many-files": _many_files,
    "nightly-backup": _nightly_backup,
    "catalog": _catalog,
    "scale": _scale,
    "stored": _stored,
    "ledger-bytes": _ledger_bytes,
    "large-node": _large_node,
    "durability": _durability,
    "durability-default": _durability_default,
    "wide": _wide,
    "proofs": _proofs,
    "attacks": _attacks,
}


def main(names: list[str]) -> int:
    unknown = [name for name in names if name not in SUITES]
    if unknown:
        print(f"no such benchmark: {', '.join(unknown)}; there are: {', '.join(SUITES)}", file=sys.stderr)
        return 2
    print_head()
    for name in names or SUITES:
        print_rows(SUITES[name]())
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
