"""Text scenarios in which each block has several commands, a `----` line, and the expected output.

Blocks are separated by blank lines, and lines that start with `#` are comments. REWRITE=1 in the environment
regenerates the expected output.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from tests.support.golden import check_golden

SEPARATOR = "----"


def check_scenario(path: Path, run: Callable[[list[str]], list[str]]) -> None:
    """Give each block's commands to `run`, and compare the lines that it returns with the block's."""
    expected = path.read_text()
    blocks = []
    for block in expected.strip("\n").split("\n\n"):
        lines = block.splitlines()
        end = lines.index(SEPARATOR) if SEPARATOR in lines else len(lines)
        commands = [line for line in lines[:end] if not line.startswith("#")]
        blocks.append("\n".join([*lines[:end], SEPARATOR, *run(commands)]))
    check_golden(path, "\n\n".join(blocks) + "\n")
