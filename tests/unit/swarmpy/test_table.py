"""The CLI's tables, with characters that are not one column wide."""

from __future__ import annotations

import subprocess
import sys

import pytest

from swarmpy.cli.output.table import render, shorten


def test_columns_are_aligned_by_their_width_on_screen() -> None:
    rows = [("NAME", "STATE"), ("データベース", "up"), ("cafe\u0301", "up"), ("🚀", "up")]
    assert render(rows).splitlines() == [
        f"NAME{' ' * 11}STATE",
        f"データベース{' ' * 3}up",
        f"cafe\u0301{' ' * 11}up",
        f"🚀{' ' * 13}up",
    ]


@pytest.mark.parametrize(
    ("text", "short"),
    [("abcde", "abcde"), ("abcdef", "abcd…"), ("データ", "デー…"), ("aデータ", "aデ…"), ("e\u0301" * 5, "e\u0301" * 5)],
)
def test_text_is_shortened_to_a_width_on_screen(text: str, short: str) -> None:
    assert shorten(text, 5) == short


def test_ascii_text_and_ellipses_do_not_load_wcwidth() -> None:
    code = (
        "import sys; from swarmpy.cli.output.table import render, shorten;"
        "render([('NAME',), (shorten('x' * 20, 5),)]); print('wcwidth' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, check=True).stdout == b"False\n"
