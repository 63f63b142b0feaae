"""Every guarantee in docs/reference/security.md has tests that exist. tests/GUARANTEES.md names them."""

import re
from pathlib import Path

TESTS = Path(__file__).resolve().parent
PAGE = TESTS.parent / "docs/reference/security.md"
TEST_NAME = re.compile(r"`(test_\w+)`")


def guarantee_rows(page):
    """Return the cells of each row in the page's tables of guarantees, with links reduced to their text."""
    text = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", page.read_text())
    tables = re.findall(r"^\| Guarantee \|.*\n.*\n((?:\|.*\n)+)", text, re.MULTILINE)
    return [row.strip("| ").split(" | ") for table in tables for row in table.splitlines()]


GUARANTEES = [cells[0] for cells in guarantee_rows(PAGE)]
TESTS_BY_QUOTE = {
    quote.removesuffix(" …"): TEST_NAME.findall(tests) for quote, tests in guarantee_rows(TESTS / "GUARANTEES.md")
}


def test_every_guarantee_has_tests():
    assert GUARANTEES
    tested = tuple(quote for quote, names in TESTS_BY_QUOTE.items() if names)
    assert [text for text in GUARANTEES if not text.startswith(tested)] == [], "add these to tests/GUARANTEES.md"


def test_every_row_quotes_exactly_one_guarantee():
    assert [quote for quote in TESTS_BY_QUOTE if sum(text.startswith(quote) for text in GUARANTEES) != 1] == []


def test_the_named_tests_exist():
    defined = {name for path in TESTS.rglob("test_*.py") for name in re.findall(r"def (test_\w+)\(", path.read_text())}
    assert {name for names in TESTS_BY_QUOTE.values() for name in names} - defined == set()


def test_the_reference_leaves_test_names_to_the_other_page():
    assert TEST_NAME.findall(PAGE.read_text()) == []
