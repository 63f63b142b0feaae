"""Whether a node that does not answer yet is on its way: a command right behind `swarmpyd &` waits for it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from swarmpy.daemon import proc


def is_coming_up(state_dir: Path) -> bool:
    """Tell whether a swarmpyd runs in this state directory, or has been started so recently that it is in none yet."""
    youngest_first = sorted(proc.all_pids(), reverse=True)
    return any(_is_swarmpyd(pid, str(state_dir)) for pid in youngest_first)


def _is_swarmpyd(pid: int, state_dir: str) -> bool:
    text = proc.read(pid, "cmdline").rstrip(b"\0").decode(errors="replace")
    return is_swarmpyd(text.split("\0"), state_dir, "" if text else _program(pid))


def is_swarmpyd(command_line: Sequence[str], state_dir: str, program: str) -> bool:
    """Tell whether a process is the swarmpyd of a state directory, or may be one that has yet to choose its own.

    The program that users start reads its options and then becomes another one, which is told the directory. While a
    process becomes another program, nothing is told of its command line.
    """
    if not any(command_line):
        return program.startswith("python")
    if f"--state-dir={state_dir}" in command_line:
        return True
    return "swarmpyd" in {word.rpartition("/")[2] for word in command_line[:2]}


def _program(pid: int) -> str:
    """Return the name of the file that a process runs; none for what has ended, is the kernel's, or somebody else's."""
    try:
        return Path(os.readlink(f"/proc/{pid}/exe")).name  # noqa: PTH115  # of each process
    except OSError:
        return ""
