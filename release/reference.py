"""The Python reference as a MyST page. Griffe reads it from the source, so neither DDS nor its libraries are imported."""

import json
import re
from pathlib import Path

import griffe

# Not exported, but users meet them in signatures and through fsspec.
INDIRECT = ("dds.api.arguments.Options", "dds.api.incoming.Source", "dds.api.filesystem.DDSFileSystem")
BUILT_FROM_PARTS = ("Client",)  # their base classes are not exported, so they show the inherited methods as their own
INTRODUCTION = """# Python reference

Every name that `dds` exports, and those that the [Python manual](python.md) relies on. The manual has examples.

```{py:currentmodule} dds
```
"""


def page(root: Path) -> str:
    package = griffe.load("dds", search_paths=[root / "src"], allow_inspection=False, docstring_parser="google")
    groups: dict[str, list[str]] = {"Clients and files": [], "Results": [], "Errors": [], "Other names": []}
    for name in package.exports:
        member = package[name]
        if member.is_attribute:
            group = "Other names"
        else:
            group = {"results": "Results", "errors": "Errors"}.get(member.module.name, "Clients and files")
        groups[group].append(_entry(member, "dds"))
    named = re.findall(r"`(dds(?:\.\w+){2,})[`(]", (root / "docs/manual/python.md").read_text())
    for path in dict.fromkeys([*INDIRECT, *named]):
        groups["Other names"].append(_entry(package[path.removeprefix("dds.")], path.rpartition(".")[0]))
    text = INTRODUCTION + "".join(f"\n## {title}\n\n{''.join(entries)}" for title, entries in groups.items())
    return re.sub(rf"`((?:{'|'.join(package.exports)})(?:\.\w+)?)`", r"[`\1`](#dds.\1)", text)


def _entry(member: griffe.Object, module: str) -> str:
    body, options, signature = [_docstring(member)], f":module: {module}\n", member.name
    if member.is_class:
        kind = "class"
        if not member.docstring:  # most errors are described in the tree at the top of their module
            body += re.findall(rf"- {member.name} +(.+)", _docstring(member.module))
        members = dict(member.members)
        if member.name in BUILT_FROM_PARTS:
            members = {name: each for part in (*reversed(member.mro()), member) for name, each in part.members.items()}
        elif member.bases:
            body.append(f"Subclass of {', '.join(f'`{base}`' for base in member.bases)}.")
        if "__init__" in members and "dataclass" not in member.labels:
            signature += _parameters(members["__init__"])
            body.append(_docstring(members["__init__"]))
        public = [name for name in members if not name.startswith("_")]
        body += [_entry(members[name], module) for name in public if f":ivar {name}:" not in body[0]]
    elif member.is_function:
        kind = "method" if member.parent.is_class else "function"
        signature += f"{_parameters(member)} -> {member.returns}"
        if "contextlib.asynccontextmanager" in (each.callable_path for each in member.decorators):
            body.append("Use it with `async with`.")
        elif "async" in member.labels:
            options += ":async:\n"
    else:
        kind = "attribute"
        options += ":no-contents-entry:\n" * member.parent.is_class
        if member.annotation:
            options += f":type: {member.annotation}\n"
        if member.value and member.labels != {"instance-attribute"} and "dataclass" not in member.parent.labels:
            options += f":value: {json.dumps(str(member.value))}\n"  # options are YAML
        body.append(member.lines[0].partition("  # ")[2])  # a field is described by the comment on its line
    fence = "`" * (5 if member.is_class else 4)
    return "\n\n".join([f"{fence}{{py:{kind}}} {signature}\n{options}", *body, f"{fence}\n"])


def _parameters(function: griffe.Function) -> str:
    whole = function.signature(name="_").removeprefix("_").removesuffix(f" -> {function.returns}")
    return re.sub(r"^\((self|cls)\b(, )?", "(", whole)


def _docstring(member: griffe.Object) -> str:
    parts = []
    for section in member.docstring.parsed if member.docstring else ():
        match section.kind:
            case "text":
                parts.append(section.value)
            case "parameters" | "attributes":
                field = "param" if section.kind == "parameters" else "ivar"
                parts += [f":{field} {each.name}: {' '.join(each.description.split())}" for each in section.value]
            case "raises":
                parts += [f":raises {each.annotation}: {' '.join(each.description.split())}" for each in section.value]
            case other:
                raise ValueError(f"{member.path}: the reference cannot show {other}; use text, Args, Attributes or Raises")
    return "\n\n".join(parts)
