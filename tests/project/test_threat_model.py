"""Every sentence of docs/threat-model.md that says "cannot" names a test, and every named test exists."""

import re
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs/threat-model.md"
TEST_LINK = re.compile(r'\[test\]\(([^)\s]+)(?:\s+"([^"]*)")?\)')


def missing_tests(text):
    def exists(file, name):
        return file.is_file() and name in re.findall(r"(?m)^(?:async )?def (test_\w+)\(", file.read_text())

    return [name or path for path, name in TEST_LINK.findall(text) if not exists(PAGE.parent / path, name)]


def untested_claims(text):
    sentences = re.split(r"[.;]\s|\n\n|\n- |\|", text)
    return [each for each in sentences if len(re.findall(r"\b[Cc]annot\b", each)) > len(TEST_LINK.findall(each))]


def test_every_named_test_exists():
    assert TEST_LINK.search(PAGE.read_text())
    assert missing_tests(PAGE.read_text()) == []


def test_every_cannot_names_a_test():
    assert untested_claims(PAGE.read_text()) == []


def test_a_missing_test_and_an_untested_claim_are_found():
    here = "../tests/project/test_threat_model.py"
    good = f'[test]({here} "test_every_named_test_exists")'
    text = f'{good} [test]({here} "test_every") [test]({here}) [test](gone.py "test_gone")'
    assert missing_tests(text) == ["test_every", here, "test_gone"]
    assert untested_claims(f"It cannot read. It cannot write\n({good}).\n- Cannot pay") == ["It cannot read", "- Cannot pay"]
