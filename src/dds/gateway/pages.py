"""The pages that the gateway generates: a directory listing, a data block, an error.

All foreign names are escaped. A page has no scripts and makes no requests, follows the system's light or dark theme, and works
on a phone and with a keyboard. listing.py decides what is listed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from html import escape
from typing import Final
from urllib.parse import quote

from dds.gateway.address import Place, path_text
from dds.gateway.listing import Page, Row
from dds.gateway.style import FRAME, STYLE
from dds.primitives.cid import cid_text
from dds.primitives.text import printable, printable_lines
from dds.primitives.units import KIB, human_bytes

SHOWN_BYTES_MAX: Final = 256 * KIB  # of a data block
SHOWN_LINKS_MAX: Final = 1000
MARKUP_REVISION: Final = 2  # increase it when the markup below changes


def _page(title: str, body: Iterable[str]) -> bytes:
    made = FRAME.format(title=_text(title), style=STYLE, body="\n".join(body))
    return made.encode("utf-8", "replace")


def _text(words: str) -> str:
    """Escape markup, and characters that would change the direction of the text."""
    return escape(printable(words))


def _name(name: bytes) -> str:
    return _text(name.decode("utf-8", "backslashreplace"))


def _link(address: str, words: str, attributes: str = "") -> str:
    return f'<a {attributes}href="{escape(address)}">{words}</a>'


def listing_page(place: Place, page: Page) -> bytes:
    """Render a directory's path, its entries and its download links."""
    here = _path_words(place)
    body = [f"<h1>Index of {here}</h1>", "<table><thead><tr><th>Name<th class=h>ContentID<th class=s>Size</thead><tbody>"]
    if place.names:
        up = _link(place.address([*place.names, b".."]), "..")
        body.append(f"<tr><td class=n>{up}<td class=h><td class=s>")
    body += [_row(place, row) for row in page.rows]
    body.append("</tbody></table>")
    if page.withheld:
        what = "1 entry is" if page.withheld == 1 else f"{page.withheld} entries are"
        body.append(f"<p class=q>{what} blocked by this gateway's operator.</p>")
    elif not page.rows:
        body.append("<p class=q>This directory is empty.</p>")
    turns = []
    if page.number > 1:
        turns.append(_link(f"?page={page.number - 1}", "Previous page", 'rel="prev" '))
    if page.has_more:
        turns.append(_link(f"?page={page.number + 1}", "Next page", 'rel="next" '))
    if turns:
        body.append(f"<nav>{''.join(turns)}<span>page {page.number}</span></nav>")
    forms = _link("?format=tar&download=true", "Download as .tar") + _link("?format=car", "Download as .car")
    body.append(f"<footer>{forms}</footer>")
    return _page(_title(place), body)


def _title(place: Place) -> str:
    names = [name.decode("utf-8", "backslashreplace") for name in place.names]
    return "/".join(names) or cid_text(place.root)


def _path_words(place: Place) -> str:
    """Render `/ipfs/CID/a/b` with each part linked. On a subdomain the links go through the gateway, which redirects back."""
    root = cid_text(place.root)
    start = f"//{place.parent}/ipfs/{root}" if place.is_isolated else place.prefix
    parts = [_link(start, root)]
    for at, name in enumerate(place.names, 1):
        parts.append(_link(start + path_text(place.names[:at]), _name(name)))
    return "/ipfs/" + "/".join(parts)


def _row(place: Place, row: Row) -> str:
    address = place.address([*place.names, row.name])
    cid = cid_text(row.cid)
    called = quote(quote(row.name, safe=""), safe="")
    own = f"//{place.parent}/ipfs/{cid}" if place.is_isolated else f"/ipfs/{cid}"
    short = _link(f"{own}?filename={called}", f"{cid[:8]}…{cid[-6:]}", 'class="ipfs-hash" translate="no" ')
    size = "" if row.size is None else human_bytes(row.size)
    kind = "d" if row.is_directory else "f"
    return f'<tr><td class="n {kind}">{_link(address, _name(row.name))}<td class=h>{short}<td class=s>{size}'


def data_page(place: Place, block: bytes, form: str, links: Sequence[str]) -> bytes:
    """Render a data block: its text if it is JSON, and its links."""
    body = [f"<h1>{_path_words(place)}</h1>"]
    if form.endswith("json"):
        text = block[:SHOWN_BYTES_MAX].decode("utf-8", "replace")
        body.append(f"<pre>{escape(printable_lines(text))}{'…' if len(block) > SHOWN_BYTES_MAX else ''}</pre>")
    else:
        body.append(f"<p class=q>{len(block)} bytes of {escape(form)}</p>")
    start = f"//{place.parent}" if place.is_isolated else ""
    body += [f"<p>{_link(f'{start}/ipfs/{cid}', cid)}</p>" for cid in links[:SHOWN_LINKS_MAX]]
    body.append(f"<footer>{_link(f'?format={form}', f'Download as {form}')}{_link('?format=raw', 'Raw block')}</footer>")
    return _page(_title(place), body)


def error_page(status: int, words: str, hint: str) -> bytes:
    body = [f"<h1>{status}</h1>", f"<p>{_text(words)}</p>"]
    if hint:
        body.append(f"<p class=q>{_text(hint)}</p>")
    return _page(f"{status}", body)


VERSION: Final = hashlib.sha256(f"{MARKUP_REVISION}{STYLE}{FRAME}".encode()).hexdigest()[:8]  # part of these pages' ETags
