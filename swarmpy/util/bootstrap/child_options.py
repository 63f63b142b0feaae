"""Parsing of the `--option value` pairs that swarmpyd passes to its child processes.

These processes need no `--help`, so they avoid `argparse`, which costs 0.7 MB of memory in each.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Sequence
from typing import Final, NoReturn

EX_USAGE: Final = 2
REQUIRED_OPTIONS: Final = ("--state-dir", "--addr")
COMMON_OPTIONS: Final = (*REQUIRED_OPTIONS, "--data-addr", "--mesh-addr")


def read_options(argv: Sequence[str] | None = None, *, more: Collection[str] = ()) -> dict[str, str]:
    """Return the values by option name. `--data-addr` defaults to `--addr`; `--mesh-addr` is empty by default.

    Args:
        argv: the arguments; None uses `sys.argv`.
        more: options that this process accepts in addition to the common ones.
    """
    argv = sys.argv[1:] if argv is None else argv
    given = dict(zip(argv[::2], argv[1::2], strict=False))
    known = (*COMMON_OPTIONS, *more)
    if len(argv) % 2 or not given.keys() <= set(known) or not given.keys() >= set(REQUIRED_OPTIONS):
        exit_with_usage_error(f"the supported options are {', '.join(f'{name} VALUE' for name in known)}")
    return {"--data-addr": given["--addr"], "--mesh-addr": "", **given}


def exit_with_usage_error(reason: str) -> NoReturn:
    """Print a usage error and exit."""
    sys.stderr.write(f"error: {reason}\n")
    sys.exit(EX_USAGE)
