"""How commands are found in the pages of the documentation, and that none is forgotten."""

from __future__ import annotations

import re

import pytest

from tests.e2e.test_docs_commands import PAGES
from tests.e2e.test_guide import PAGES as GUIDE_PAGES
from tests.support.pages import blocks, commands, pages

NOT_RUN = 174
"""Commands that no test types. Each has its reason above it; another one needs a good one, too."""

PAGE = """
<!-- not run `two`: why -->
```console
$ one \\
      more
printed
[node2]# two
```
"""


def test_commands_go_on_behind_a_backslash_and_may_be_left_out() -> None:
    [block] = blocks("x.md", PAGE)
    one, two = block.commands()
    assert (one.place, one.text, one.not_run) == ("x.md:4", "one \\\n      more", "")
    assert (two.place, two.text, two.not_run) == ("x.md:7", "two", "why")
    assert (one.host, one.output, two.host, two.output) == ("", ("printed",), "node2", ())


def test_a_mark_for_nothing_is_a_fault() -> None:
    [block] = blocks("x.md", PAGE.replace("`two`", "`three`"))
    with pytest.raises(ValueError, match="no command has `three` in it"):
        block.commands()


def test_every_page_with_commands_is_typed() -> None:
    typed = {page for page in pages() if any(not command.not_run for command in commands(page))}
    assert typed == {
        *(f"docs/guide/{page}.md" for page in (*GUIDE_PAGES, "from-compose", "whole-server", "ci")),
        *(f"docs/reference/{page}.md" for page in (*PAGES, "alerts", "email-alerts", "recovery", "managers")),
        "docs/reference/restores.md",
    }


def test_commands_avoid_options_that_macos_lacks() -> None:
    gnu_only = re.compile(r"\b(sed -i |date -d|grep -\w*P|stat -c|base64 -w)")
    assert [command.place for page in pages() for command in commands(page) if gnu_only.search(command.text)] == []


def test_few_commands_are_left_out() -> None:
    assert sum(bool(command.not_run) for page in pages() for command in commands(page)) == NOT_RUN
