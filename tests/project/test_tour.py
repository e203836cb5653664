"""The tour's table of context variables is complete."""

import ast
import re

from tests.support.pages import REPOSITORY

PACKAGE = REPOSITORY / "src/dds"


def context_variables():
    for path in PACKAGE.rglob("*.py"):
        if "ContextVar" not in (source := path.read_text()):
            continue
        for node in ast.walk(ast.parse(source)):
            made = node.value if isinstance(node, ast.Assign | ast.AnnAssign) else None
            if isinstance(made, ast.Call) and "ContextVar" in ast.unparse(made.func):
                target = node.target if isinstance(node, ast.AnnAssign) else node.targets[0]
                yield ast.unparse(target), path.relative_to(PACKAGE).as_posix()


def test_the_tour_has_a_full_row_for_each_context_variable_and_no_other():
    tour = (REPOSITORY / "docs/maintaining.md").read_text()
    rows = re.findall(r"^\| `([\w.]+)` in `([\w/]+\.py)` \|(?: [^|\n]+ \|){4}$", tour, re.MULTILINE)
    assert sorted(rows) == sorted(context_variables()) != []
