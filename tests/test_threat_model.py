"""Every guarantee in tests/GUARANTEES.md names tests that exist."""

import re
from pathlib import Path

TESTS = Path(__file__).resolve().parent
TABLES = re.findall(r"^\| Guarantee \|.*\n.*\n((?:\|.*\n)+)", (TESTS / "GUARANTEES.md").read_text(), re.MULTILINE)
TESTS_BY_ROW = {row: re.findall(r"`(test_\w+)`", row) for table in TABLES for row in table.splitlines()}


def test_every_guarantee_has_tests():
    assert TESTS_BY_ROW
    assert [row for row, names in TESTS_BY_ROW.items() if not names] == []


def test_the_named_tests_exist():
    defined = {name for path in TESTS.rglob("test_*.py") for name in re.findall(r"def (test_\w+)\(", path.read_text())}
    assert {name for names in TESTS_BY_ROW.values() for name in names} - defined == set()
