"""The choice of the line of standard error that explains a task's exit. Pure.

That is usually the last line. But SQL errors and compilers go on to quote the source, and to point into it:

    psycopg.errors.UndefinedColumn: column "nme" does not exist     <- the line that is chosen
    LINE 1: SELECT nme FROM users
                   ^
    HINT:  Perhaps you meant to reference the column "users.name".

A database server that cannot start goes on to log its shutdown, so its first fatal error is chosen.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

MAX_LINES: Final = 12
"""How many of the last lines are searched."""
MAX_LINE_BYTES: Final = 2048
"""How much of each line is kept for that."""

_POINTER: Final = re.compile(rb"[\s|]*[\^~][\s^~]*")
_DETAIL: Final = re.compile(
    rb"(LINE \d+|DETAIL|HINT|QUERY|CONTEXT|STATEMENT): |\[(SQL|parameters): |\(Background on this error|\s+Position: \d"
)
"""The lines that PostgreSQL and its drivers, and SQLAlchemy, add after an error's message."""
_SERVER_EPILOGUE: Final = re.compile(rb"database system is shut down|\] (Aborting|DETAIL:|HINT:)|: Shutdown complete")
_SERVER_ERROR: Final = re.compile(rb"\[ERROR\]|(FATAL|PANIC):  (?!the database system is )")
"""A fatal error of MySQL, MariaDB or PostgreSQL, other than the refusal of a client during the start."""
_CRUN_EXEC_ERROR: Final = re.compile(rb'\{"msg":"exec container process [^`]*`([^`]*)`: ([^"]*)"')
"""What crun prints if the program is for another platform, or its interpreter is missing."""
_PUNCTUATION: Final = re.compile(rb"[\s\x21-\x2f\x3a-\x40\x5b-\x60\x7b-\x7e]*")


def choose_error_line(lines: Sequence[bytes]) -> bytes:
    """Return the last line that says what went wrong or, if all lines are details, the last that is not blank."""
    lines = [line for line in lines if line.strip()]
    if lines and _SERVER_EPILOGUE.search(lines[-1]) and (cause := next(filter(_SERVER_ERROR.search, lines), None)):
        return cause
    is_quoted = False
    for line in reversed(lines):
        if match := _CRUN_EXEC_ERROR.match(line):
            return b"exec %b: %b" % (match[1], match[2].lower())
        if not (is_quoted or _DETAIL.match(line) or _PUNCTUATION.fullmatch(line)):
            return line
        is_quoted = bool(_POINTER.fullmatch(line))
    return lines[-1] if lines else b""
