"""What source, tests and pages say about the documentation can be followed: pages, headings and links exist."""

import re
from functools import cache
from pathlib import Path
from typing import get_args

import msgspec

from dds.ledger.params import Params, devnet_params
from dds.wire.ledger import AnyBody

REPOSITORY = Path(__file__).resolve().parents[2]
SOURCES = ("src", "tests", "benchmarks", "lab")
CODE = frozenset((".py", ".toml", ".proto", ".go"))
PAGES = (
    "README.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "SECURITY.md",
    *sorted(str(page.relative_to(REPOSITORY)) for page in (REPOSITORY / "docs").rglob("*.md")),
)

FOREIGN = frozenset({"docs/core/configuration.md", "docs/rpc"})  # CometBFT's own pages

HEADINGS = r'((?:(?:, and|,| and) "[^"]+")+)'  # , "One" and "Another": sections of the page that was named before
PATH = re.compile(r"(?<![\w/.-])docs/[\w/-]+(?:\.md|\.png)?")
PATH_WITH_HEADINGS = re.compile(r"(?<![\w/.-])(docs/[\w/-]+\.md)" + HEADINGS)
LINK = re.compile(r"\]\((?!https?:|mailto:)([^)\s]+)\)")
LINK_WITH_HEADINGS = re.compile(r"\]\(([\w/.-]+\.md)\)" + HEADINGS)


def in_one_line(text: str) -> str:
    """A sentence that goes on in the next line of a comment, a docstring or a paragraph."""
    return " ".join(line.strip().removeprefix("# ") for line in text.splitlines())


def without_code(text: str) -> str:
    return re.sub(r"(?ms)^```.*?^```", "", text)


@cache
def headings(page: Path) -> frozenset[str]:
    return frozenset(re.findall(r"(?m)^#+ +(.+?) *$", without_code(page.read_text())))


def anchor(heading: str) -> str:
    """As GitHub names a heading: `Errors, ranges` is #errors-ranges."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def missing_headings(page: Path, cited: str) -> list[str]:
    return [heading for heading in re.findall('"([^"]+)"', cited) if heading not in headings(page)]


def broken_citations(text: str) -> list[str]:
    """Paths of pages that do not exist, and headings that their pages lack."""
    if "docs/" not in text:
        return []
    line = in_one_line(text)
    cited = set(PATH.findall(line)) - FOREIGN
    broken = sorted(path for path in cited if not (REPOSITORY / path).exists())
    for path, quoted in PATH_WITH_HEADINGS.findall(line):
        if path not in broken and path not in FOREIGN:
            broken += [f'{path}, "{heading}"' for heading in missing_headings(REPOSITORY / path, quoted)]
    return broken


def broken_links(page: Path) -> list[str]:
    text = without_code(page.read_text())
    broken = []
    for target in LINK.findall(text):
        path, _, fragment = target.partition("#")
        led_to = page.parent / path if path else page
        if not led_to.exists() or (fragment and fragment not in map(anchor, headings(led_to))):
            broken.append(target)
    for path, quoted in LINK_WITH_HEADINGS.findall(in_one_line(text)):
        if path not in broken:
            broken += [f'{path}, "{heading}"' for heading in missing_headings(page.parent / path, quoted)]
    return broken


def test_every_page_and_heading_that_source_and_tests_name_exists() -> None:
    files = [file for room in SOURCES for file in (REPOSITORY / room).rglob("*") if file.suffix in CODE]
    assert len(files) > 300
    broken = {str(file.relative_to(REPOSITORY)): found for file in files if (found := broken_citations(file.read_text()))}
    assert not broken


def test_every_link_and_path_in_the_documentation_leads_somewhere() -> None:
    broken = {}
    for name in PAGES:
        page = REPOSITORY / name
        if found := broken_links(page) + broken_citations(without_code(page.read_text())):
            broken[name] = found
    assert not broken


def test_a_page_a_heading_and_a_link_that_do_not_exist_are_found(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text('# One\n\n## Two, three\n\n[a](#two-three) [b](#four) [c](none.md)\n[d](page.md), "One" and\n"Five"\n')
    assert broken_links(page) == ["#four", "none.md", 'page.md, "Five"']
    room = "docs/spec"
    assert broken_citations(f"see {room}/none.md") == [f"{room}/none.md"]
    assert broken_citations(f'# {room}/ledger.md, "Blocks" and\n# "No\n# such"') == [f'{room}/ledger.md, "No such"']


def test_the_readme_and_the_guides_avoid_the_terms_and_senses_of_the_specifications() -> None:
    inner = re.compile(
        r"(?i)\b(verdicts?|releas(ed|ing)|(its|the|their|\d+) shares|epochs?|lanes?|anchors?|stripes?|ssn|asn)\b"
    )
    found = {}
    for name in (each for each in PAGES if each == "README.md" or each.startswith("docs/guides/")):
        prose = re.sub(r"`[^`]*`|\]\([^)]*\)", "", without_code((REPOSITORY / name).read_text()))
        if words := [each[0] for each in inner.finditer(in_one_line(prose))]:
            found[name] = words
    assert not found


def test_the_specification_has_every_parameter_of_the_ledger_with_its_default() -> None:
    rows = re.findall(r"(?m)^\| `(\w+)` \| ([\d,]+) \| ([\d,]*) ?\|", (REPOSITORY / "docs/spec/ledger.md").read_text())
    told = {name: (number(default), number(devnet or default)) for name, default, devnet in rows}
    at_devnet = msgspec.structs.asdict(devnet_params(0))
    assert tuple(told) == Params.__struct_fields__
    assert told == {name: (value, at_devnet[name]) for name, value in msgspec.structs.asdict(Params()).items()}


def number(text: str) -> int:
    return int(text.replace(",", ""))


def test_the_specification_has_every_transaction_with_its_tag() -> None:
    pages = "".join((REPOSITORY / f"docs/spec/{name}.md").read_text() for name in ("ledger", "hosts"))
    told = re.findall(r"\b(\d{1,3}) ([A-Z]\w+)|\*\*([A-Z]\w+)\*\* \((\d\d)", pages)
    tags = {(name or bold, int(tag or behind)) for tag, name, bold, behind in told}
    assert {(body.__name__, body.__struct_config__.tag) for body in get_args(AnyBody)} <= tags


def test_the_specification_has_every_path_that_nodes_and_ledger_hosts_serve() -> None:
    rooms = [REPOSITORY / "src/dds" / room for room in ("node", "ledger_host")]
    served = {
        path for room in rooms for file in room.rglob("*.py") for path in re.findall(r'"(/v1/[\w/{}]+)"', file.read_text())
    }
    assert len(served) > 25
    told = "".join(page.read_text() for page in (REPOSITORY / "docs/spec").glob("*.md"))
    assert not [path for path in served if f" {path}`" not in told and f"`{path}`" not in told]


def test_every_place_in_the_tour_of_the_code_exists() -> None:
    places = re.findall(r"`([\w/]+\.py)(?::(\w+))?`", (REPOSITORY / "docs/maintaining.md").read_text())
    assert len(places) > 30
    for path, name in places:
        source = (REPOSITORY / "src/dds" / path).read_text()
        assert not name or re.search(rf"(def|class) {name}\b", source), (path, name)
