"""Rewords the ledger's refusals for people. Hosts of every release send the rules' own text, so that is left as it is."""

from __future__ import annotations

import re
from typing import Final

from dds.placement.roles import role_word

_TOO_FEW: Final = re.compile(r"(\d+) (ssn|asn) nodes are needed, but only (\d+) are eligible(?:; excluded: (.*))?")
_PRICE: Final = re.compile(r"the price is \d+ per MiB-epoch, above the (?:\w+'s )?limit of \d+")


def refusal_text(message: str) -> str:
    if found := _TOO_FEW.fullmatch(message):
        needed, role, eligible, excluded = found.groups()
        others = f"; the others: {excluded}" if excluded else ""
        return f"{needed} {role_word(role)} nodes are needed, but only {eligible} can take new data{others}"
    if _PRICE.fullmatch(message):
        return "the price is above your limit; see: dds market price"
    return message
