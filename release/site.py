"""`make docs`: builds the repository's Markdown into a static site with Sphinx, and checks the links of the result.

The pages are written for a forge, so headings get GitHub's anchors, and a linked file or directory gets a page of its own.
This module is also the Sphinx extension that does the former.
"""

import os
import re
import shutil
import sys
import tempfile
import zipfile
from collections import Counter
from collections.abc import Iterator, Mapping
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from docutils import nodes
from markdown_it import MarkdownIt
from sphinx.application import Sphinx
from sphinx.util.docutils import docutils_namespace

from release import reference

FRONT = "README.md"
REFERENCE = "docs/manual/python-reference.md"
# The navigation has a section for each directory. Others follow these, under their own names.
SECTIONS = {
    "docs/guides": "Guides",
    "docs/manual": "Manual",
    "docs": "Background",
    "docs/spec": "Specifications",
    "docs/why": "Design notes",
    "": "Project",
}
LANGUAGES = {".py": "python", ".js": "js", ".json": "json", ".toml": "toml", ".c": "c", ".css": "css", ".html": "html"}
SETTINGS = {
    "project": "DDS",
    "root_doc": "README",
    "extensions": ["myst_parser", "release.site"],
    "myst_all_links_external": True,  # `_as_on_a_forge` resolves them
    "myst_enable_extensions": ["fieldlist", "strikethrough", "tasklist"],
    "myst_disable_syntax": ["myst_block_break", "myst_line_comment", "myst_target"],
    "suppress_warnings": ["myst.strikethrough", "misc.highlighting_failure"],
    "smartquotes": False,  # they would turn --flag into a dash
    "highlight_language": "text",
    "maximum_signature_line_length": 90,
    "toc_object_entries_show_parents": "hide",
    "html_theme": "furo",
    "html_title": "DDS",
    "html_static_path": [str(Path(__file__).with_name("site.css"))],
    "html_css_files": ["site.css"],
    "html_copy_source": False,
    "html_show_copyright": False,
    "html_use_index": False,
    "html_show_search_summary": False,  # excerpts are fetched, which browsers refuse under file://
}


def _target(page: str, url: str) -> str | None:
    """The path from the root that a link on the page leads to, or None if it leads to another host."""
    parts = urlsplit(url)
    if parts.scheme or parts.netloc:
        return None
    return os.path.normpath(Path(page).parent / unquote(parts.path)) if parts.path else page


def _targets(page: str, text: str, attribute: str) -> Iterator[str]:
    for block in MarkdownIt().enable("table").parse(text):
        for token in block.children or ():
            if attribute in token.attrs and (target := _target(page, str(token.attrs[attribute]))):
                yield target


def _navigation(pages: Mapping[str, str]) -> str:
    """Pages come in the order in which the two indexes mention them, and the rest by name."""
    mentioned = [name for index in ("docs/README.md", FRONT) for name in _targets(index, pages[index], "href")]
    if REFERENCE in pages:
        mentioned.insert(mentioned.index("docs/manual/python.md") + 1, REFERENCE)
    sections: dict[str, str] = dict.fromkeys(SECTIONS, "")
    for name in dict.fromkeys(["docs/README.md", *mentioned, *sorted(pages)]):
        if name in pages and name != FRONT:
            directory = os.path.dirname(name)
            sections[directory] = sections.get(directory, "") + f"{name}\n"
    return "".join(
        f"\n```{{toctree}}\n:hidden:\n:caption: {SECTIONS.get(directory, directory)}\n\n{names}```\n"
        for directory, names in sections.items()
        if names
    )


def _place(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def _file_page(root: Path, name: str, stage: Path) -> str:
    """Shows a file, or lists a directory, and offers it for download."""
    path = root / name
    if path.is_dir():
        files = [each for each in sorted(path.rglob("*")) if each.is_file() and each.suffix != ".pyc"]
        with zipfile.ZipFile(_place(stage / f"{name}.zip"), "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
            for file in files:
                archive.write(file, file.relative_to(root))
        listing = "".join(f"- [`{file.relative_to(path)}`](<{file.relative_to(path.parent)}>)\n" for file in files)
        return f"# `{name}`\n\n{{download}}`{path.name}.zip` unpacks to `{name}`, as in a checkout.\n\n{listing}"
    if path.suffix == ".md":
        return path.read_text()
    shutil.copy(path, _place(stage / name))
    listing = f"```{{literalinclude}} {path.name}\n:language: {LANGUAGES.get(path.suffix, 'text')}\n```\n"
    return f"# `{name}`\n\n{{download}}`{path.name}`\n\n" + ("" if b"\0" in path.read_bytes() else listing)


def _stage(root: Path, stage: Path, generated: Mapping[str, str]) -> None:
    """Write the pages, and all that they link to. Broken links are left for the checks to report."""
    sources = [*root.glob("*.md"), *root.glob("docs/**/*.md")]
    pages = {str(path.relative_to(root)): path.read_text() for path in sources} | dict(generated)
    pages[FRONT] += _navigation(pages)

    def exists(name: str) -> bool:
        return root in (root / name).resolve().parents and (root / name).exists()

    waiting = list(pages)
    while waiting:
        page = waiting.pop()
        _place(stage / f"{page.removesuffix('.md')}.md").write_text(pages[page])
        for name in filter(exists, _targets(page, pages[page], "src")):
            shutil.copy(root / name, _place(stage / name))
        for name in filter(exists, _targets(page, pages[page], "href")):
            if name not in pages:
                pages[name] = f"---\norphan: true\nno-search: true\n---\n{_file_page(root, name, stage)}"
                waiting.append(name)


def _as_on_a_forge(app: Sphinx, tree: nodes.document) -> None:
    seen: Counter[str] = Counter()
    for section in tree.findall(nodes.section):
        anchor = re.sub(r"[^\w\- ]", "", section[0].astext().lower()).replace(" ", "-")
        section["ids"] = [f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor]
        seen[anchor] += 1
    page = app.env.docname
    for link in tree.findall(nodes.reference):
        if "refuri" in link and (target := _target(page, link["refuri"])):
            path = os.path.relpath(f"{target.removesuffix('.md')}.html", Path(page).parent)
            link["refuri"], link["internal"] = urlsplit(link["refuri"])._replace(path=path).geturl(), True


def setup(app: Sphinx) -> None:
    app.connect("doctree-read", _as_on_a_forge, priority=0)  # before Sphinx collects the anchors


class _Html(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str | None] = {""}
        self.urls: set[tuple[str, str]] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if name == "id")
        self.urls.update((tag, value) for name, value in attrs if name in ("href", "src") and value)


def _problems(site: Path) -> Iterator[str]:
    files = {str(path.relative_to(site)) for path in site.rglob("*") if path.is_file()}
    pages = {name: _Html(site / name) for name in sorted(files) if name.endswith(".html") and not name.startswith("_")}
    for name, page in pages.items():
        for tag, url in sorted(page.urls):
            if (target := _target(name, url)) is None:
                if tag != "a":
                    yield f"{name}: loads from another host: {url}"
            elif target not in files:
                yield f"{name}: broken link: {url}"
            elif target in pages and unquote(urlsplit(url).fragment) not in pages[target].anchors:
                yield f"{name}: broken anchor: {url}"


def build(root: Path, site: Path, generated: Mapping[str, str]) -> None:
    """Replace `site`. `generated` has more pages, by path. Exits on a broken link or a warning from Sphinx."""
    shutil.rmtree(site, ignore_errors=True)
    with tempfile.TemporaryDirectory() as scratch, docutils_namespace():
        stage = Path(scratch, "pages")
        _stage(root.resolve(), stage, generated)
        app = Sphinx(stage, None, site, Path(scratch, "trees"), "html", dict(SETTINGS), status=None, warningiserror=True)
        app.build()
    if problems := [*_problems(site), *["Sphinx warned: see above"] * app.statuscode]:
        sys.exit("\n".join(problems))
    shutil.copy(site / "README.html", site / "index.html")


if __name__ == "__main__":
    repository = Path(__file__).parents[1]
    build(repository, repository / "_site", {REFERENCE: reference.page(repository)})
    print("every link and anchor within the site works; open _site/index.html")
