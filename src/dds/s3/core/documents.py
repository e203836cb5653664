"""Writes and parses S3's XML. The parser rejects DTDs, and so entities, and bounds depth and the number of elements."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final
from xml.parsers import expat

from dds.primitives.units import MIB
from dds.s3.core.errors import S3Error

NAMESPACE: Final = "http://s3.amazonaws.com/doc/2006-03-01/"
DOCUMENT_BYTES_MAX: Final = 4 * MIB  # 10,000 parts with checksums, or 1,000 escaped keys
ELEMENTS_MAX: Final = 50_000
DEPTH_MAX: Final = 8

_DECLARATION: Final = '<?xml version="1.0" encoding="UTF-8"?>\n'
_SPECIAL: Final = re.compile('[&<>"\x00-\x08\x0b-\x1f\ud800-\udfff\ufffe\uffff]')
_ENTITIES: Final = {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;"}


def _escape(match: re.Match[str]) -> str:
    """Like S3, writes control characters as references, which XML 1.0 forbids; clients ask for encoding-type=url instead."""
    char = match[0]
    return "\ufffd" if "\ud800" <= char <= "\udfff" else _ENTITIES.get(char) or f"&#x{ord(char):x};"


def is_xml_text(text: str) -> bool:
    """Whether an XML 1.0 parser can read it back."""
    return all(char in _ENTITIES or char == "\r" for char in _SPECIAL.findall(text))


def fields(**values: str | int | None) -> str:
    """One text element for each value that is not None."""
    return "".join(f"<{name}>{_text(value)}</{name}>" for name, value in values.items() if value is not None)


def _text(value: str | int) -> str:
    return escaped(value) if isinstance(value, str) else str(value).lower()


def escaped(text: str) -> str:
    return _SPECIAL.sub(_escape, text)


def element(name: str, *children: str) -> str:
    return f"<{name}>{''.join(children)}</{name}>"


def document(name: str, *children: str) -> bytes:
    return f'{_DECLARATION}<{name} xmlns="{NAMESPACE}">{"".join(children)}</{name}>'.encode()


def error_document(error: S3Error, resource: str, request_id: str) -> bytes:
    body = fields(Code=error.code, Message=error.message, **error.details, Resource=resource, RequestId=request_id)
    return (_DECLARATION + element("Error", body)).encode()


@dataclass(slots=True)
class Node:
    name: str  # without a namespace prefix
    text: str = ""
    children: list[Node] = field(default_factory=list)

    def all(self, name: str) -> list[Node]:
        return [child for child in self.children if child.name == name]

    def texts(self, name: str) -> list[str]:
        return [child.text for child in self.all(name)]

    def get(self, name: str) -> str | None:
        """The text of a child that may occur once."""
        texts = self.texts(name)
        if len(texts) > 1:
            raise malformed_xml(f"{self.name} has more than one {name}")
        return texts[0] if texts else None

    def require(self, name: str) -> str:
        text = self.get(name)
        if not text:
            raise malformed_xml(f"{self.name} needs a {name}")
        return text

    def allow(self, *names: str) -> None:
        for child in self.children:
            if child.name not in names:
                raise malformed_xml(f"{self.name} cannot contain {child.name[:100]}")


def malformed_xml(why: str) -> S3Error:
    return S3Error("MalformedXML", f"The XML you provided was not well-formed or did not validate against the schema: {why}")


def parse(data: bytes, *roots: str) -> Node:
    """The document's root, which has one of the names `roots`."""
    path: list[tuple[Node, list[str]]] = [(Node(""), [])]
    count = 0

    def start(name: str, _attributes: object) -> None:
        nonlocal count
        count += 1
        if count > ELEMENTS_MAX or len(path) > DEPTH_MAX:
            raise malformed_xml("too many or too deeply nested elements")
        node = Node(name.rpartition(":")[2])
        path[-1][0].children.append(node)
        path.append((node, []))

    def end(_name: str) -> None:
        node, texts = path.pop()
        node.text = "".join(texts)

    def doctype(*_: object) -> None:
        raise malformed_xml("a DOCTYPE is not allowed")

    parser = expat.ParserCreate("utf-8")
    parser.buffer_text = True
    parser.StartElementHandler, parser.EndElementHandler, parser.StartDoctypeDeclHandler = start, end, doctype
    parser.CharacterDataHandler = lambda text: path[-1][1].append(text)
    try:
        parser.Parse(data.lstrip(), True)
    except expat.ExpatError as error:
        raise malformed_xml(str(error)) from None
    root = path[0][0].children[0]
    if root.name not in roots:
        raise malformed_xml(f"the root must be {roots[0]}")
    return root
