"""Limits on the size, depth and expansion of stack files and env files. Real files stay far below them."""

from __future__ import annotations

from typing import Final

from swarmpy.errors import Code, SwarmError

MAX_FILE_BYTES: Final = 4 << 20
MAX_FILES: Final = 500
MAX_DEPTH: Final = 64
"""Maximum nesting of YAML values, `${...}` expressions, and `extends` and `include` chains."""
MAX_KEY_LENGTH: Final = 1024
MAX_NUMBER_LENGTH: Final = 100
"""Longer numbers are treated as strings, since Python refuses to convert thousands of digits."""
MAX_VALUES: Final = 100_000
MAX_CHARACTERS: Final = 8 << 20
MAX_ERRORS: Final = 100


class LimitError(SwarmError):
    """A size or depth limit was exceeded. Unlike other stack file errors, this aborts loading immediately."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.INVALID_ARGUMENT, message)


class YamlExpansionBudget:
    """Limits the total values and characters after expansion, since a small file can expand to a huge document."""

    def __init__(self) -> None:
        self._values = 0
        self._characters = 0

    def charge(self, *, values: int = 0, characters: int = 0, where: object = "") -> None:
        """Add to the totals, and raise `LimitError`, prefixed with `where`, if one exceeds its limit."""
        self._values += values
        self._characters += characters
        if self._values > MAX_VALUES:
            limit = f"{MAX_VALUES} values"
        elif self._characters > MAX_CHARACTERS:
            limit = f"{MAX_CHARACTERS >> 20} MiB of text"
        else:
            return
        raise LimitError(
            f"{f'{where}: ' if where else ''}the stack has more than {limit} once its aliases, variables, port ranges"
            " and files are expanded: make it smaller"
        )
