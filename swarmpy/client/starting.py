"""Detection of a daemon that is still starting, so that a command run right after `swarmpyd &` waits for it."""

from __future__ import annotations

import itertools
import os
from collections.abc import Sequence
from pathlib import Path

from swarmpy.linux import proc


def is_coming_up(state_dir: Path) -> bool:
    """Return whether a swarmpyd runs in this state directory, or one has just started whose directory is not known."""
    try:
        youngest_first = sorted(proc.all_pids(), reverse=True)
    except FileNotFoundError:  # no /proc: this system cannot run a node
        return False
    return any(_is_swarmpyd(pid, str(state_dir)) for pid in youngest_first)


def _is_swarmpyd(pid: int, state_dir: str) -> bool:
    text = proc.read(pid, "cmdline").rstrip(b"\0").decode(errors="replace")
    return is_swarmpyd(text.split("\0"), state_dir, "" if text else _executable_name(pid))


def is_swarmpyd(command_line: Sequence[str], state_dir: str, program: str) -> bool:
    """Return whether a process is the swarmpyd of a state directory, or may be one that is still starting.

    The launcher parses its options and then execs another program with an explicit `--state-dir`. During the exec, the
    command line reads as empty.
    """
    if not any(command_line):
        return program.startswith("python")
    if f"--state-dir={state_dir}" in command_line:
        return True
    if "swarmpyd" not in {word.rpartition("/")[2] for word in command_line[:2]}:
        return False
    words = [part for word in command_line for part in word.split("=", 1)]
    named = dict(itertools.pairwise(words)).get("--state-dir", "")
    return not named.startswith("/") or os.path.realpath(named) == os.path.realpath(state_dir)


def _executable_name(pid: int) -> str:
    """Return the name of a process's executable, or "" for an exited process, a kernel thread or another user's."""
    try:
        return Path(os.readlink(f"/proc/{pid}/exe")).name  # noqa: PTH115  # of each process
    except OSError:
        return ""
