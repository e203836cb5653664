"""How often each attack fails, against the formula's prediction; and what an honest node loses under faults.

Runs the product's stores, provers, audit rounds and ledger in one process. The attacks are those of tests/attacks.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random
from unittest.mock import patch

from benchmarks.rows import Row
from tests.attacks import honest, one_node, with_peers, witnesses
from tests.attacks.rate import Rate

TRIALS = 300  # for attacks with a random outcome
SURE_TRIALS = 50
NODE_EPOCHS = 100_000


def failed(rate: Rate) -> Row:
    assert rate.fits, rate.name
    return Row(rate.name, 100 * rate.succeeded.count(False) / len(rate.succeeded), "%", 100 * (1 - rate.chance))


def run() -> Iterator[Row]:
    with tempfile.TemporaryDirectory() as name, patch("dds.node.audit.auditor._log.disabled", True):
        directory = Path(name)
        yield from map(failed, one_node.rates(directory, Random(1), TRIALS, SURE_TRIALS))
        yield from map(failed, asyncio.run(with_peers.rates(directory, Random(1), SURE_TRIALS)))
        for liars in (1, 4, 8):
            yield from map(failed, witnesses.rates(liars, TRIALS))
        against, unpaid = honest.losses(directory / "honest", Random(1), NODE_EPOCHS)
        _, unpaid_once = honest.losses(directory / "honest", Random(1), NODE_EPOCHS, late_again=False)
        yield Row(f"{NODE_EPOCHS:,} honest node-epochs: words against the node", against, "")
        yield Row("... not paid (baseline: a slow node tries once)", unpaid, "", unpaid_once)
