"""Every statement in SECURITY.md names tests that exist."""

import re
from pathlib import Path

TESTS = Path(__file__).resolve().parent
THREAT_MODEL = (TESTS.parent / "SECURITY.md").read_text()
TEST_NAME = re.compile(r"`(test_\w+)`")


def test_every_statement_names_a_test():
    tables = re.findall(r"^\| Statement \| Test \|\n.*\n((?:\|.*\n)+)", THREAT_MODEL, re.MULTILINE)
    assert tables
    assert [row for table in tables for row in table.splitlines() if not TEST_NAME.search(row)] == []


def test_the_named_tests_exist():
    defined = {name for path in TESTS.rglob("test_*.py") for name in re.findall(r"def (test_\w+)\(", path.read_text())}
    assert set(TEST_NAME.findall(THREAT_MODEL)) - defined == set()
