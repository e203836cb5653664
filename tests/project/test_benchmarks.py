"""`make bench-tiny` covers every benchmark."""

import re

from benchmarks.tiny import TINY, Call, module_of
from tests.support.pages import REPOSITORY

RUNNERS_AND_PARTS = {"benchmarks", "benchmarks.tiny", "benchmarks.latency_client", "benchmarks.plain_http"}
SOURCES = {
    ".".join(path.relative_to(REPOSITORY).with_suffix("").parts).removesuffix(".__main__"): path.read_text()
    for path in (REPOSITORY / "benchmarks").rglob("*.py")
}


def test_every_benchmark_has_a_tiny_size():
    programs = {name for name, text in SOURCES.items() if re.search(r"(?m)^(def run\(|if __name__)", text)}
    assert programs - RUNNERS_AND_PARTS == set(map(module_of, TINY))


def test_a_tiny_size_names_only_constants_that_exist():
    for name, how in TINY.items():
        for constant in how.constants if isinstance(how, Call) else ():
            assert re.search(rf"\b{constant}\b", SOURCES[module_of(name)]), name
