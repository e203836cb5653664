"""The response format that a request selects, by `?format=` or else by Accept, and the parameters of a CAR.

Source: the IPFS specifications of the path gateway and the trustless gateway.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from dds.gateway.errors import Refusal


class Form(Enum):
    """The value is that of `?format=`."""

    PLAIN = ""
    RAW = "raw"
    CAR = "car"
    TAR = "tar"
    JSON = "json"
    CBOR = "cbor"
    DAG_JSON = "dag-json"
    DAG_CBOR = "dag-cbor"
    IPNS_RECORD = "ipns-record"


TYPES: Final = {
    Form.RAW: "application/vnd.ipld.raw",
    Form.CAR: "application/vnd.ipld.car",
    Form.TAR: "application/x-tar",
    Form.JSON: "application/json",
    Form.CBOR: "application/cbor",
    Form.DAG_JSON: "application/vnd.ipld.dag-json",
    Form.DAG_CBOR: "application/vnd.ipld.dag-cbor",
    Form.IPNS_RECORD: "application/vnd.ipfs.ipns-record",
}
_FORMS: Final = {type_: form for form, type_ in TYPES.items()}
ACCEPT_TYPES_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class Wanted:
    """`parameters`: of the type in Accept. `is_named`: selected by the URL, not negotiated."""

    form: Form = Form.PLAIN
    parameters: Mapping[str, str] = field(default_factory=dict)
    is_named: bool = True
    takes_any: bool = True  # another format is acceptable if this one is unavailable
    unknown: str = ""  # an unknown `?format=` value; websites use the parameter too, as in photo.jpg?format=webp

    @property
    def takes_file(self) -> bool:
        """Whether a website's file can satisfy the request."""
        if self.form in (Form.DAG_JSON, Form.DAG_CBOR):
            return self.takes_any
        return self.form in (Form.PLAIN, Form.JSON, Form.CBOR)

    def require_known(self) -> None:
        """Raise Refusal if the format is unknown. For responses other than a website's files."""
        if self.unknown:
            known = ", ".join(each.value for each in Form if each.value)
            raise Refusal(400, f"unknown format {self.unknown[:40]!r}", f"supported formats: {known}")


@dataclass(frozen=True, slots=True)
class CarWanted:
    """`scope`: "block", "entity" or "all". `entity_bytes`: the first and last byte requested; None is the end."""

    scope: str = "all"
    entity_bytes: tuple[int, int | None] | None = None
    has_repeats: bool = False

    @property
    def type(self) -> str:
        return f"{TYPES[Form.CAR]}; version=1; order=dfs; dups={'y' if self.has_repeats else 'n'}"

    @property
    def tag(self) -> str:
        """Distinguishes this CAR from others of the same content in an ETag."""
        span = "" if self.entity_bytes is None else f".{self.entity_bytes[0]}-{_last_text(self.entity_bytes[1])}"
        return f"car.{self.scope}{span}.{'y' if self.has_repeats else 'n'}"


def read_form(fields: Mapping[str, str], accept: str) -> Wanted:
    types = _accepted(accept)
    name = fields.get("format", "")
    if name:
        try:
            form = Form(name)
        except ValueError:
            return Wanted(unknown=name)
        return Wanted(form, types.get(TYPES[form], {}), takes_any=False)
    for type_, parameters in types.items():
        if type_ in _FORMS:
            return Wanted(_FORMS[type_], parameters, is_named=False, takes_any="*/*" in types or "text/html" in types)
        if type_ == "text/html":  # a browser, whatever else it accepts
            break
    return Wanted()


def _accepted(accept: str) -> dict[str, dict[str, str]]:
    """Parse Accept into types and their parameters, most preferred first."""
    found: list[tuple[float, str, dict[str, str]]] = []
    for part in accept.split(",")[:ACCEPT_TYPES_MAX]:
        type_, *rest = (each.strip() for each in part.split(";"))
        pairs = (each.partition("=") for each in rest)
        parameters = {name.strip().lower(): value.strip().strip('"').lower() for name, _, value in pairs}
        found.append((_weight(parameters.pop("q", "1")), type_.lower(), parameters))
    types: dict[str, dict[str, str]] = {}
    for weight, type_, parameters in sorted(found, key=lambda each: -each[0]):
        if weight and type_:
            types.setdefault(type_, parameters)
    return types


def _weight(text: str) -> float:
    try:
        return min(max(float(text), 0.0), 1.0)
    except ValueError:
        return 1.0


def read_car(fields: Mapping[str, str], parameters: Mapping[str, str]) -> CarWanted:
    """Parse the CAR parameters. Raises Refusal if one is invalid."""

    def chosen(name: str, known: tuple[str, ...], usual: str) -> str:
        value = fields.get(f"car-{name}") or parameters.get(name) or usual
        if value not in known:
            raise Refusal(400, f"unsupported CAR parameter {name}={value[:40]}", f"supported values: {', '.join(known)}")
        return value

    chosen("version", ("1",), "1")
    chosen("order", ("dfs", "unk"), "dfs")
    repeats = chosen("dups", ("y", "n"), "n") == "y"
    scope, span = fields.get("dag-scope", ""), fields.get("entity-bytes", "")
    if scope not in ("", "block", "entity", "all"):
        raise Refusal(400, f"unknown dag-scope {scope[:40]!r}", "supported values: block, entity, all")
    if not span or scope in ("block", "all"):
        return CarWanted(scope or "all", None, repeats)
    return CarWanted("entity", _entity_bytes(span), repeats)


def _entity_bytes(text: str) -> tuple[int, int | None]:
    first, colon, last = text.partition(":")
    try:
        if colon and len(text) <= 64:
            return int(first), None if last == "*" else int(last)
    except ValueError:
        pass
    raise Refusal(400, f"invalid byte range: entity-bytes={text[:64]}", "examples: 0:1023, 512:*, -1024:*")


def _last_text(last: int | None) -> str:
    return "*" if last is None else str(last)


def span_of(entity_bytes: tuple[int, int | None], size: int) -> tuple[int, int]:
    """Convert `entity_bytes` to a range [start, stop) in a file of `size` bytes, which may be empty."""
    first, last = entity_bytes
    start = max(0, size + first) if first < 0 else first
    stop = size if last is None else (size + last if last < 0 else last) + 1
    stop = max(0, min(stop, size))
    return (start, stop) if start < stop else (0, 0)
