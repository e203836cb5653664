"""The style of the gateway's own pages. They use no scripts, fonts or images, so a browser needs only one request."""

from __future__ import annotations

from typing import Final

STYLE: Final = """
:root { color-scheme: light dark;
  --ink: #1b1f24; --soft: #5c6670; --line: #e3e6ea; --back: #fff; --over: #f4f6f8; --link: #0b5fc2 }
@media (prefers-color-scheme: dark) { :root {
  --ink: #e6e9ec; --soft: #9aa4ae; --line: #2c333a; --back: #14171a; --over: #1d2226; --link: #7db5ff } }
* { box-sizing: border-box }
body { margin: 0; background: var(--back); color: var(--ink); font: 16px/1.5 system-ui, sans-serif }
main { max-width: 60rem; margin: 0 auto; padding: 1.5rem 1rem 3rem }
h1 { font-size: 1.05rem; font-weight: 600; margin: 0 0 1rem; overflow-wrap: anywhere }
p { margin: .5rem 0; overflow-wrap: anywhere }
pre { overflow: auto; padding: .75rem; border: 1px solid var(--line); border-radius: 6px; background: var(--over) }
a { color: var(--link); text-decoration: none }
a:hover { text-decoration: underline }
:focus-visible { outline: 2px solid var(--link); outline-offset: 2px; border-radius: 3px }
table { width: 100%; border-collapse: collapse }
th { text-align: left; font-size: .8rem; font-weight: 500; color: var(--soft) }
th, td { padding: .45rem .5rem; border-bottom: 1px solid var(--line); vertical-align: top }
tbody tr:hover { background: var(--over) }
.n { overflow-wrap: anywhere }
.d::before, .f::before { content: ""; display: inline-block; margin-right: .6rem; border-radius: 2px }
.d::before { width: .85rem; height: .65rem; background: var(--link) }
.f::before { width: .65rem; height: .8rem; margin: 0 .7rem -.1rem .1rem; border: 1px solid var(--soft) }
.s { text-align: right; white-space: nowrap; color: var(--soft); font-variant-numeric: tabular-nums }
.ipfs-hash { font: .8rem ui-monospace, monospace; color: var(--soft); white-space: nowrap }
nav, footer { margin-top: 1.25rem; color: var(--soft); font-size: .9rem; display: flex; gap: 1.25rem; flex-wrap: wrap }
form { display: flex; gap: .5rem; margin: 1rem 0 }
input { flex: 1; min-width: 0 }
input, button { font: inherit; padding: .5rem .7rem; color: var(--ink);
  border: 1px solid var(--line); border-radius: 6px; background: var(--over) }
.q { color: var(--soft) }
@media (max-width: 40rem) { .h { display: none } }
"""
FRAME: Final = (
    '<!doctype html>\n<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">'
    "<title>{title}</title><style>{style}</style></head>\n<body><main>\n{body}\n</main></body></html>\n"
)
