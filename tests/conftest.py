"""Every test begins with an interrupt that interrupts, whoever started pytest.

A shell without job control starts background commands with SIGINT ignored, and children inherit that: tests of Ctrl-C would
then test the shell.

A file's tests stay on one worker, so that its fixtures are built once. pytest-xdist groups by names that pytest must let it
change, and a pytest that does not would run them side by side without a word.

And no test depends on how fast the machine is: examples have no deadline (all other waiting: tests/support/patience.py). The
hundreds of processes that tests start find the program compiled, also where the environment says that it is not to be kept so.

Nor does a result depend on luck: Hypothesis draws the same examples in every run,
and new ones with `--hypothesis-profile=explore`.
"""

import gc
import os
import signal
import sys
from collections import defaultdict
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from tests.parts import plugin
from tests.support.effort import repeats
from tests.support.memory_disk import remove_abandoned

ID_CHARS_MAX = 200
STRETCHES = {"e2e": (0.0, 0.9), "sim": (0.0, 0.75), "unit": (0.9, 1.1)}  # of a parallel run

os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

settings.register_profile("explore", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=False)
settings.register_profile("any machine", settings.get_profile("explore"), derandomize=True, max_examples=repeats(100))
settings.load_profile("any machine")

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:  # under nohup; children inherit that, but no handler
    signal.signal(signal.SIGHUP, lambda *_: None)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=list(plugin.COMMANDS), help="run only this part of the suite: see tests/parts/lists.py")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "full(is_due=False): only `make test-full` runs it; if it is due, `make test-long` too")
    remove_abandoned()
    if config.option.part:
        plugin.register(config, config.option.part)


def pytest_sessionstart() -> None:
    """Hypothesis parses every loaded module for constants to try, so its examples would depend on which tests ran before."""
    if settings().derandomize:
        pytest.MonkeyPatch().setattr(providers, "_get_local_constants", providers.Constants)


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Some inputs have megabytes. As part of a test's name they would be escaped by every worker and sent with every report."""
    return f"long-{argname}" if isinstance(val, str | bytes) and len(val) > ID_CHARS_MAX else None


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("xdist_group") is None:
        item.add_marker(pytest.mark.xdist_group(f"{item.path.parent.name}-{item.path.stem}"))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """In a parallel run, spread the files of each kind over the whole run. Networks that run side by side slow each other, and
    their daemons work in every epoch, so each would cost more. Some simulations take minutes, so none starts late. The unit
    tests are short, and come last. Where costs are known, each kind goes from its longest file to its shortest instead, so
    that the workers finish together.
    """
    known_s = {}
    if selection := config.pluginmanager.get_plugin("selection"):
        selection.select(config, items)
        known_s = {config.rootpath / file: cost_s for file, cost_s in selection.costs_s().items()}
    if not getattr(config.option, "loadgroup", False):
        return
    kinds, places = defaultdict(dict), {}
    for path in dict.fromkeys(item.path for item in items):
        kinds[path.relative_to(Path(__file__).parent).parts[0]][path] = known_s.get(path, 1)
    for kind, costs_s in kinds.items():
        place, stop = (0.0, 1.0) if known_s else STRETCHES.get(kind, (0.0, 1.0))
        step = (stop - place) / sum(costs_s.values())
        for path in sorted(costs_s, key=costs_s.get, reverse=True):
            places[path] = place
            place += step * costs_s[path]
    items.sort(key=lambda item: places[item.path])


def pytest_collectstart() -> None:
    gc.disable()


def pytest_collection_finish() -> None:
    gc.collect()
    gc.freeze()  # or every full collection walks all modules and thousands of collected tests
    gc.set_threshold(20_000)
    gc.enable()


@pytest.fixture
def rules_11(monkeypatch):
    """New ledgers begin with the rules of release 0.4."""
    from dds.ledger.genesis import new_genesis

    monkeypatch.setitem(new_genesis.__kwdefaults__, "rules", 11)
