"""`make docs` first builds a small site, then plants faults in it. Not collected by pytest, whose environment lacks Sphinx."""

import tempfile
import zipfile
from pathlib import Path

from release.site import build

FILES = {
    "README.md": '# Front\n\n[a](docs/README.md#1-configtoml--more-1) [b](tests/a.py "test_a") [c](examples/app/)\n',
    "SECURITY.md": "# Security\n",
    "docs/README.md": "# Index\n\n## 1. `config.toml` & more\n\n## 1. `config.toml` & more\n\n- a\n  - b\n",
    "docs/" + "new/page.md": "# Unlisted\n",  # in two parts, or test_docs.py would look for this page
    "tests/a.py": "def test_a(): ...\n",
    "examples/app/index.html": "<p>Hello</p>\n",
}
FAULTS = {
    "[a](none.md)": "broken link: none.html",
    "[a](tests/none.py)": "broken link: tests/none.py.html",
    "[a](README.md#none)": "broken anchor: README.html#none",
    "[a](#none)": "broken anchor: planted.html#none",
    "![a](https://example.invalid/a.png)": "loads from another host: https://example.invalid/a.png",
}


def check_a_sound_site(root: Path, site: Path) -> None:
    build(root, site, {})
    front = (site / "index.html").read_text()
    assert 'href="tests/a.py.html" title="test_a"' in front
    assert ">Unlisted</a>" in front and ">Security</a>" in front
    assert "test_a" in (site / "tests/a.py.html").read_text()
    assert zipfile.ZipFile(*site.rglob("app.zip")).namelist() == ["examples/app/index.html"]


def check_planted_faults(root: Path, site: Path) -> None:
    reported = set()
    try:
        build(root, site, {"planted.md": "\n\n".join(["# Planted", *FAULTS])})
    except SystemExit as failure:
        reported = set(failure.code.splitlines())
    assert reported == {f"planted.html: {problem}" for problem in FAULTS.values()}, reported


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        for name, text in FILES.items():
            Path(scratch, name).parent.mkdir(parents=True, exist_ok=True)
            Path(scratch, name).write_text(text)
        check_a_sound_site(Path(scratch), Path(scratch, "_site"))
        check_planted_faults(Path(scratch), Path(scratch, "_site"))
    print(f"all {len(FAULTS)} planted faults were reported")
