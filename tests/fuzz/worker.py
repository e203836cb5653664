"""Runs one target in this process. Arguments: TARGET DIRECTORY, then libFuzzer's.

A target has `check(data)`, which raises on a finding, the first inputs in `SEEDS`, and in `GUIDES` the modules whose coverage
guides the search.
"""

import inspect
import re
import sys
from functools import partial
from importlib import import_module
from pathlib import Path
from random import Random

import atheris

from tests.fuzz.inputs import LINES, WORDS


def instrument(owner, module_name):
    for member in vars(owner).values():
        if inspect.isfunction(member) and member.__code__.co_filename == sys.modules[module_name].__file__:
            atheris.instrument_func(member)
        elif inspect.isclass(member) and member.__module__ == module_name:
            instrument(member, module_name)


def mutate(valid_inputs, data, bytes_max, seed):
    """Half of the mutations add lines or replace words, because most of libFuzzer's own break HTTP's syntax."""
    random = Random(seed)
    if random.getrandbits(1) or b"\r\n" not in data:
        return atheris.Mutate(data, bytes_max)
    data = random.choice([data, *valid_inputs])
    for pattern, choices in random.choices([(rb"(?<=\n)", LINES), (rb"\w+", WORDS)], k=random.randint(1, 2)):
        if places := list(re.finditer(pattern, data)):
            start, stop = random.choice(places).span()
            data = data[:start] + random.choice(choices) + data[stop:]
    return data[:bytes_max]


def main(name, directory, *flags):
    target = import_module(f"tests.fuzz.{name}")
    for module_name in target.GUIDES:
        instrument(import_module(module_name), module_name)
    corpus = Path(directory, "corpus")
    corpus.mkdir()
    for number, seed in enumerate(target.SEEDS):
        (corpus / str(number)).write_bytes(seed)
    atheris.Setup([name, *flags], target.check, custom_mutator=partial(mutate, target.SEEDS))
    atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:])
