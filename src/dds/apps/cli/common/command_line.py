"""What the entry points read from the command line before the program is loaded. It imports almost nothing."""

from __future__ import annotations

import os

from dds.runtime import early_reloads

SERVERS = (["gateway", "run"], ["s3", "run"], ["node", "run"], ["ledger", "run"])  # SIGHUP reloads them


def home_and_words(argv: list[str]) -> tuple[str, list[str]]:
    """The home, and the words that are no options. They begin with the command."""
    home, words, rest = os.environ.get("DDS_HOME") or "~/.dds", [], iter(argv)
    for word in rest:
        if word == "--home":
            home = next(rest, "")
        elif word.startswith("--home="):
            home = word.removeprefix("--home=")
        elif not word.startswith("-"):
            words.append(word)
    return home, words


def hold_reloads_of_server(argv: list[str]) -> None:
    if home_and_words(argv)[1][:2] in SERVERS:
        early_reloads.hold()
