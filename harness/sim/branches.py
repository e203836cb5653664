"""Finds the calls in the product's source that delete, release or pay, and notes which of them a process reaches.

Each gets a probe when its module is imported. Nothing is traced, so all other code runs at its usual speed.
"""

from __future__ import annotations

import ast
import re
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final, get_args

import dds
from dds.ledger import outflow
from dds.wire.ledger import AnyBody

PACKAGE: Final = Path(dds.__file__).parent
VERBS: Final = {  # by layer: how the names of such functions begin there
    "apps/cli": "prepay",
    "client": "delete|purge|erase|truncate|release(?!_findings)|unsponsor|withdraw|pay|prepay|take_back",
    "ledger/rules": "release|free|leave|pay|prepay|credit|debit|burn|mint",
    "node": "delete|purge|evict|to_trash|release(?!_findings)|drop(?=_)",
    "storage/fragments": "purge|drop_pack|rmtree",
}
MESSAGE_MODULES: Final = ("dds.wire", "dds.storage.fragments.journal")
DELETIONS: Final = ("Release", "Purge", "DropManifest")  # in a store's journal
RELEASES: Final = ("Unsponsor", "ReleaseSegments", "EraseSegments", "CancelContract", "HandOver", "Rebalance", "ReportLoss")
MESSAGES: Final = {*DELETIONS, *RELEASES, *(each.__name__ for each in get_args(AnyBody) if each not in outflow._FREE)}
PROBE: Final = "__reached__"

reached: Final = set[str]()


class _Probes(ast.NodeTransformer):
    """A branch's name has no line number, so it survives edits elsewhere in its file."""

    def __init__(self, file: str, verbs: str) -> None:
        self._verbs = re.compile(f"_?({verbs})(_|$)")
        self._messages = set[str]()  # that this module imports
        self.lines: dict[str, int] = {}
        self._scope = [file]
        self._seen = Counter[str]()

    def visit(self, node: ast.AST) -> ast.AST:
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith(MESSAGE_MODULES):
            self._messages.update(each.asname or each.name for each in node.names if each.name in MESSAGES)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            self._scope.append(node.name)
            self.generic_visit(node)
            self._scope.pop()
            return node
        self.generic_visit(node)
        if not (isinstance(node, ast.Call) and (action := self._action(node))):
            return node
        name = f"{self._scope[0]} {'.'.join(self._scope[1:])}: {action}"
        self._seen[name] += 1
        name += f" #{self._seen[name]}" * (self._seen[name] > 1)
        self.lines[name] = node.lineno
        probe = ast.Call(ast.Name(PROBE, ast.Load()), [ast.Constant(name)], [])
        return ast.copy_location(ast.BoolOp(ast.Or(), [probe, node]), node)

    def _action(self, call: ast.Call) -> str:
        """What it calls or has called, if that deletes, releases or pays."""
        called, *passed = (str(getattr(each, "id", "") or getattr(each, "attr", "")) for each in (call.func, *call.args))
        if called == "isinstance" or (called == "release" and not passed):  # the latter is a lock's
            return ""
        if called in ("to_thread", "partial") and passed:
            called = passed[0]
        if self._verbs.match(called) or (isinstance(call.func, ast.Attribute) and called in MESSAGES):
            return called
        return next((each for each in (called, *passed) if each in self._messages), "")


class _Loader(SourceFileLoader):
    tree: ast.Module

    def get_code(self, fullname: str) -> CodeType:
        return compile(ast.fix_missing_locations(self.tree), self.path, "exec", dont_inherit=True)

    def exec_module(self, module: ModuleType) -> None:
        setattr(module, PROBE, reached.add)
        super().exec_module(module)


class _Finder:
    def __init__(self, trees: Mapping[str, ast.Module]) -> None:
        self._trees = trees

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in self._trees else None
        if spec is not None and spec.origin is not None:
            loader = _Loader(name, spec.origin)
            loader.tree = self._trees[name]
            spec.loader = loader
        return spec


def plant_probes(package: Path = PACKAGE, verbs: Mapping[str, str] = VERBS) -> dict[str, int]:
    """Call before those layers are imported. Returns the line of each branch, by its name."""
    trees: dict[str, ast.Module] = {}
    lines: dict[str, int] = {}
    for path, layer in sorted((file, each) for each in verbs for file in (package / each).rglob("*.py")):
        probes = _Probes(path.relative_to(package).as_posix(), verbs[layer])
        probes.visit(tree := ast.parse(path.read_bytes()))
        if probes.lines:
            trees[".".join(path.relative_to(package.parent).with_suffix("").parts)] = tree
            lines |= probes.lines
    early = trees.keys() & sys.modules.keys()
    assert not early, f"imported without probes: {early}"
    sys.meta_path.insert(0, _Finder(trees))
    return lines
