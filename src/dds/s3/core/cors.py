"""A bucket's CORS rules: their XML, and the response headers that they grant."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from dds.primitives.units import KIB
from dds.s3.core.documents import Node, document, element, fields, malformed_xml, parse
from dds.s3.core.errors import S3Error
from dds.s3.core.request import number

RULES_MAX: Final = 100
CONFIGURATION_BYTES_MAX: Final = 32 * KIB
CONFIGURATIONS_CACHED_MAX: Final = 64
METHODS: Final = ("GET", "PUT", "HEAD", "POST", "DELETE")
KNOWN_METHODS: Final = (*METHODS, "OPTIONS", "PATCH", "TRACE", "CONNECT")
VARY: Final = {"Vary": "Origin, Access-Control-Request-Headers, Access-Control-Request-Method"}

_ELEMENTS: Final = ("ID", "AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds")


@dataclass(frozen=True, slots=True)
class Rule:
    origins: Sequence[str]
    methods: Sequence[str]
    headers: Sequence[str]  # in lower case
    exposed: Sequence[str]
    max_age_s: int | None


def normalized(data: bytes) -> bytes:
    """A valid configuration in the form in which it is stored and returned."""
    nodes = parse(data, "CORSConfiguration").all("CORSRule")
    if not 0 < len(nodes) <= RULES_MAX:
        raise malformed_xml(f"there must be 1 to {RULES_MAX} rules")
    for node in nodes:
        _rule(node)
    rules = (element("CORSRule", *(fields(**{child.name: child.text}) for child in node.children)) for node in nodes)
    made = document("CORSConfiguration", *rules)
    if len(made) > CONFIGURATION_BYTES_MAX:
        raise S3Error("MaxMessageLengthExceeded", f"A CORS configuration has at most {CONFIGURATION_BYTES_MAX} bytes.")
    return made


@lru_cache(CONFIGURATIONS_CACHED_MAX)
def _rules(configuration: bytes) -> Sequence[Rule]:
    return [_rule(node) for node in parse(configuration, "CORSConfiguration").children]


def _rule(node: Node) -> Rule:
    node.allow(*_ELEMENTS)
    origins, methods, headers, exposed = (node.texts(name) for name in _ELEMENTS[1:5])
    max_age = node.get("MaxAgeSeconds")
    if not origins or not methods or (max_age is not None and number(max_age) is None):
        raise malformed_xml("a rule needs an AllowedOrigin and an AllowedMethod; MaxAgeSeconds is a number")
    for method in methods:
        if method not in METHODS:
            raise S3Error("InvalidRequest", f"Found unsupported HTTP method in CORS config. Unsupported method is {method}")
    for pattern in (*origins, *headers, *exposed):
        if pattern.count("*") > 1 or not pattern.isprintable():
            raise S3Error("InvalidRequest", f'"{pattern}" has more than one wildcard, or a control character.')
    return Rule(origins, methods, [name.lower() for name in headers], exposed, number(max_age or ""))


def _is_allowed(patterns: Sequence[str], text: str) -> bool:
    for pattern in patterns:
        start, wildcard, end = pattern.partition("*")
        if text == pattern or (wildcard and text.startswith(start) and text[len(start) :].endswith(end)):
            return True
    return False


def granted(configuration: bytes, method: str, headers: Mapping[str, str]) -> dict[str, str]:
    """The response headers of the first rule that allows the request; empty if none does."""
    origin, method = headers.get("origin"), headers.get("access-control-request-method", method)
    if not configuration or not origin:
        return {}
    wanted = [name.strip() for name in headers.get("access-control-request-headers", "").lower().split(",") if name.strip()]
    if not "".join((origin, *wanted)).isprintable():
        return {}
    for rule in _rules(configuration):
        if method in rule.methods and _is_allowed(rule.origins, origin) and all(_is_allowed(rule.headers, h) for h in wanted):
            is_open = "*" in rule.origins
            made = {
                "Access-Control-Allow-Origin": "*" if is_open else origin,
                "Access-Control-Allow-Credentials": "" if is_open else "true",
                "Access-Control-Allow-Methods": ", ".join(rule.methods),
                "Access-Control-Allow-Headers": ", ".join(wanted),
                "Access-Control-Expose-Headers": ", ".join(rule.exposed),
                "Access-Control-Max-Age": "" if rule.max_age_s is None else str(rule.max_age_s),
            }
            return {name: value for name, value in made.items() if value}
    return {}
