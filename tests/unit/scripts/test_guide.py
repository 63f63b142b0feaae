"""The guide stays short, leads with examples, and shows valid stack files."""

from __future__ import annotations

import io
import re

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from tests.support.pages import ROOT, blocks, commands, pages

GUIDE = [page for page in pages() if page.startswith("docs/guide/")]
MAX_WORDS = 25_000  # all of it, with code; about an hour
MAX_WORDS_PER_EXAMPLE = 100
MAX_WORDS_BEFORE_AN_EXAMPLE = 150
MAX_QUALIFIERS_PER_1000_WORDS = 15
MAX_WARNINGS = 3
STACK_FILES = [
    block
    for page in GUIDE
    for block in blocks(page)
    if block.language == "yaml" and re.match(r"(#.*\n)?(services|volumes|secrets):", block.text)
]


def read(page: str) -> str:
    return (ROOT / page).read_text()


def prose(text: str) -> list[str]:
    """Return the words outside code blocks, comments, images and the targets of links."""
    return re.findall(r"\w[\w'.-]*", re.sub(r"```.*?```|<!--.*?-->|!\[.*?\]|\]\(.*?\)", " ", text, flags=re.DOTALL))


def test_guide_is_short():
    assert sum(len(read(page).split()) for page in GUIDE) <= MAX_WORDS


def test_guide_has_many_examples_and_few_qualifiers():
    words = [word.lower() for page in GUIDE for word in prose(read(page))]
    assert len(words) / sum(len(blocks(page)) for page in GUIDE) <= MAX_WORDS_PER_EXAMPLE
    qualifiers = sum(word in ("not", "no", "only", "unless", "except", "never", "cannot", "without") for word in words)
    assert qualifiers / len(words) * 1000 <= MAX_QUALIFIERS_PER_1000_WORDS


@pytest.mark.parametrize("page", GUIDE)
def test_page_opens_with_an_example_and_has_commands_that_a_test_runs(page):
    assert len(prose(read(page).partition("```")[0])) <= MAX_WORDS_BEFORE_AN_EXAMPLE
    assert any(not command.not_run for command in commands(page))


@pytest.mark.parametrize("page", GUIDE)
def test_page_has_few_warnings_and_github_renders_them(page):
    first_lines = re.findall(r"(?<=\n\n)>.*", read(page))
    assert len(first_lines) <= MAX_WARNINGS
    assert set(first_lines) <= {"> [!WARNING]"}


def test_files_that_the_guide_quotes_are_current():
    quoted = {block.lines[0][2:]: block.text for block in STACK_FILES if block.lines[0].startswith("# examples/")}
    assert quoted
    assert quoted == {path: f"# {path}\n{read(path)}" for path in quoted}


@pytest.mark.parametrize("block", STACK_FILES, ids=lambda block: f"{block.page}:{block.line}")
def test_stack_file_is_valid_on_top_of_the_web_application(block, tmp_path):
    (tmp_path / "compose.yaml").write_text(read("examples/notes/compose.yaml"))
    (tmp_path / "block.yaml").write_text(block.text)
    (tmp_path / "license.key").write_text("key")
    files = [str(tmp_path / "compose.yaml"), str(tmp_path / "block.yaml")]
    loaded = load(files, {"SITE": "site.example.com", "MAILER_KEY": "key"}, stdin=io.StringIO, project_name="notes")
    options = {"directory": loaded.directory, "environ": loaded.variables, "found": loaded.found}
    converted = convert(loaded.document, "notes", strict=True, **options)
    assert converted.services
