"""Record the public signatures of releases, and compare today's code with that record.

    python -m tests.support.released_api COMMIT...    add these releases to the record
    python -m tests.support.released_api              print the calls that no longer bind

A line of the record (read it with xzcat) has a module, a name and, in parentheses, its arguments: `=` marks one that is
keyword-only, `/` one that is positional-only, and `?` an optional one. Inherited constructors are not recorded.
"""

import ast
import importlib
import inspect
import io
import lzma
import subprocess
import sys
import tarfile
from functools import cached_property
from operator import attrgetter
from pathlib import Path

ROOT = Path(__file__).parents[2]
RECORD = ROOT / "tests/project/released_api.txt.xz"
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def public_name(path):
    """The name of the module at this path below src, or None if it is private."""
    name = ".".join(path.with_suffix("").parts).removesuffix(".__init__")
    return None if "._" in name else name


def public_modules():
    return {public_name(path.relative_to(ROOT / "src")) for path in (ROOT / "src/dds").rglob("*.py")} - {None}


def recorded():
    return lzma.decompress(RECORD.read_bytes()).decode().splitlines()


def _arguments(function, *, is_method):
    args, decorators = function.args, " ".join(map(ast.unparse, function.decorator_list))
    if any(word in decorators for word in ("property", "setter", "overload")):
        return ""
    names = [each.arg + "/" for each in args.posonlyargs] + [each.arg for each in args.args]
    names = [name + "?" * (at >= len(names) - len(args.defaults)) for at, name in enumerate(names)]
    names += [f"{each.arg}=" + "?" * bool(default) for each, default in zip(args.kwonlyargs, args.kw_defaults, strict=True)]
    return f"({' '.join(names[is_method and 'staticmethod' not in decorators :])})"


def _constructor(node):
    for each in node.body:
        if isinstance(each, FUNCTIONS) and each.name == "__init__":
            return _arguments(each, is_method=True)
    options, bases = " ".join(map(ast.unparse, node.decorator_list + node.keywords)), "".join(map(ast.unparse, node.bases))
    if bases not in ("NamedTuple", "Message", "Struct", "msgspec.Struct") and (bases or "dataclass" not in options):
        return ""
    names = []
    for each in node.body:
        if isinstance(each, ast.AnnAssign):
            text = ast.unparse(each)
            options += "kw_only=True" * (text.startswith("_") and "init=False" not in text)  # positions end at a private field
            if not (text.startswith("_") or "ClassVar" in text or "init=False" in text):
                is_optional = each.value is not None and ("field(" not in text or "default" in text)
                names.append(each.target.id + "=" * ("kw_only=True" in options + text) + "?" * is_optional)
    return f"({' '.join(names)})"


def _definitions(body, owner=""):
    for node in body:
        if isinstance(node, FUNCTIONS) and not node.name.startswith("_"):
            yield owner + node.name + _arguments(node, is_method=bool(owner))
        elif isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            yield owner + node.name + _constructor(node)
            yield from _definitions(node.body, f"{owner}{node.name}.")


def _release(commit):
    with tarfile.open(fileobj=io.BytesIO(subprocess.check_output(["git", "archive", f"{commit}:src"], cwd=ROOT))) as tar:
        for file in tar:
            if file.name.endswith(".py") and (module := public_name(Path(file.name))):
                yield f"{module} __name__"
                yield from (f"{module} {each}" for each in _definitions(ast.parse(tar.extractfile(file).read()).body))


def _binds(function, arguments, *, by_position):
    signature = inspect.signature(function)
    own = ["self"] * ("self" in signature.parameters)
    for given in (arguments, [each for each in arguments if "?" not in each]):
        first = [each for each in given if "/" in each or (by_position and "=" not in each)]
        try:
            bound = signature.bind(*own, *first, **{each.rstrip("=?"): each for each in given if each not in first})
        except TypeError:
            return False
        if any("/" not in each and bound.arguments.get(each.rstrip("?")) != each for each in first):
            return False
    return True


def difference(line):
    """How today's code differs from a line of the record, or None."""
    module, _, call = line.partition(" ")
    name, is_called, arguments = call.rstrip(")").partition("(")
    try:
        found = importlib.import_module(module)
    except ModuleNotFoundError:
        return f"{module}: gone"
    for part in (name.partition(".")[0], name):
        try:
            function = attrgetter(part)(found)
        except AttributeError:
            return f"{module}.{part}: gone"
    if isinstance(function, cached_property) and function.func.__annotations__["return"] == "Worker":
        function = function.func.__globals__["Worker"].__call__
    if not is_called:
        return None
    if inspect.isclass(function) and inspect.isfunction(function.__init__):
        function = function.__init__
    forms = function.forms() if hasattr(function, "forms") else filter(callable, [function])
    fits = [
        _binds(each, arguments.split(), by_position=True)
        for each in forms
        if _binds(each, arguments.split(), by_position=False)
    ]
    return None if any(fits) else f"{module}.{name}: other {'order' if fits else 'arguments'}"


if __name__ == "__main__":
    if commits := sys.argv[1:]:
        RECORD.write_bytes(lzma.compress("\n".join(sorted(set(recorded()).union(*map(_release, commits)))).encode()))
    else:
        today = public_modules()  # these first: importing a module by an old name adds to it
        lines = sorted(recorded(), key=lambda line: line.split()[0] not in today)
        found = {difference(line) for line in lines if not line.startswith("dds.platforms.windows")}
        print(*sorted(found - {None}), sep="\n")
