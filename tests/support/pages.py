"""The shell commands of the documentation, read from its Markdown."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
GUIDES = REPOSITORY / "docs" / "guides"

_HEADING_OR_BLOCK = re.compile(
    r"^#+ (?P<heading>[^\n]+)|(?P<mark><!-- not run: [^\n]+ -->\n)?^ *```(?P<language>\w*)\n(?P<script>.*?)^ *```$",
    re.DOTALL | re.MULTILINE,
)


@dataclass(frozen=True)
class Block:
    heading: str
    script: str
    is_run: bool  # not marked <!-- not run: REASON -->


def shell_blocks(page: Path) -> list[Block]:
    blocks, heading = [], ""
    for found in _HEADING_OR_BLOCK.finditer(page.read_text()):
        heading = found["heading"] or heading
        if found["language"] in ("sh", "bash"):
            blocks.append(Block(heading, textwrap.dedent(found["script"]), is_run=not found["mark"]))
    return blocks
