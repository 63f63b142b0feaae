"""Selection of log lines by a regular expression, without decoding the rows that cannot match. Sans-IO.

Decoding a row takes far longer than RE2 needs to pass over it. So a block of a file is first searched as it is stored,
with a relaxed pattern that matches at least the rows whose text matches. Anchors are dropped, since a row has more than
the text, and whatever may match a character that JSON escapes also matches any escape sequence:

    ^GET "/a\\sb     becomes     (?:)GET (?:"|ESCAPE)/a(?:\\s|ESCAPE)b

Only the rows that this finds are decoded, and then tested with the real pattern.

A pattern is matched against the line as a user sees it: without color codes, and without the carriage return that a
terminal adds. So in a block that has color codes, the relaxed pattern also allows such codes after each character.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Final

from swarmpy.model.logs.long_lines import PART_BYTES
from swarmpy.worker.logs.format import LogLine, Stream

MIN_FRAGMENT_ROW_BYTES: Final = PART_BYTES
"""A stored row that holds a fragment of a long line is always longer than this, since it adds a time and a stream."""
_MAX_MEMORY_BYTES: Final = 16 << 20
_ESCAPE: Final = r"\\u....|\\."
_COLOR: Final = re.compile(rb"\x1b\[[0-9:;]*[mK]")
_STORED_COLORS: Final = r"(?:(?:\x1b|\\u001b)\[[0-9:;]*[mK])*"
_TOKEN: Final = (
    r"(?s)(?P<anchor>[$^]|\\[AzbB])"
    r"|(?P<quoted>\\Q.*?(?:\\E|\z))"
    r"|(?P<operator>\(\?P?<\w+>|\(\?[-imsU]*[:)]|\{(?:0|[1-9][0-9]*)(?:,(?:0|[1-9][0-9]*)?)?\}|[()|*+?])"
    r'|(?P<verbatim>\\[dw]|\\[-!#-/:-@\[\]-`{-~ ]|[^\\\[."\x00-\x1f\x7f])'  # JSON never escapes these
    r"|(?P<escapable>\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]\\])*\]"  # a character class
    r'|\\[pPx]\{[^}]*\}|\\[pP].|\\x..|\\[0-7]{1,3}|\\.|[."\x00-\x1f\x7f])'
)
"""The parts of a pattern that `relax` looks at, in RE2's syntax."""


def relax(pattern: str, gap: str = "") -> str:
    """Return a looser pattern for searching log rows as they are stored, without decoding them.

    It matches the stored row of every line that `pattern` matches. `pattern` must be valid. `gap` matches what a row
    may have after any character of its text, such as a color code.
    """
    import re2  # imported late, since most log requests have no pattern

    def with_gap(character: str) -> str:
        return f"(?:{character}{gap})" if gap else character

    def replace(token: re.Match[str]) -> str:
        match token.lastgroup:
            case "anchor":
                return "(?:)"
            case "quoted":
                text = token[0][2:].removesuffix(r"\E")
                return "".join(with_gap(rf"(?:\x{{{ord(character):x}}}|{_ESCAPE})") for character in text)
            case "escapable" if token[0] == r"\C":  # matches one byte, which JSON may store as several
                return r"(?:\C*)"
            case "escapable":
                return with_gap(f"(?:{token[0]}|{_ESCAPE})")
            case "verbatim":
                return with_gap(token[0])
        return token[0]

    relaxed: str = re2.sub(_TOKEN, replace, pattern)
    return relaxed


class LineFilter:
    """Finds the lines that match a pattern. The empty pattern matches all."""

    def __init__(self, pattern: str, *, stderr_only: bool = False) -> None:
        """Compile a pattern. Raises ValueError if it is invalid."""
        self._search = _compile(pattern) if pattern else None
        self._stderr_only = stderr_only
        row_pattern = pattern or ("stderr" if stderr_only else "")  # each row has the name of its stream
        self._search_plain_rows = _compile_relaxed(row_pattern, "")
        self._search_colored_rows = _compile_relaxed(row_pattern, _STORED_COLORS)

    def in_block(self, block: bytes, decode: Callable[[bytes], LogLine | None]) -> list[LogLine]:
        """Return the matching lines in a block of stored rows. Corrupt rows and an unfinished last one are skipped."""
        search = self._search_plain_rows
        if search is not None and _may_have_colors(block):
            search = self._search_colored_rows
        if search is None or _may_have_fragments(block):
            rows: Iterable[bytes] = block.split(b"\n")[:-1]
        else:
            rows = _matching_rows(block, search)
        return self.select(filter(None, map(decode, rows)))

    def select(self, entries: Iterable[LogLine]) -> list[LogLine]:
        """Return the matching lines, each with its fragments joined.

        If a matching line continues beyond `entries`, it gets a final newline. Its remainder is searched separately and
        may not match.
        """
        if self._stderr_only:
            entries = (entry for entry in entries if entry.stream is Stream.STDERR)
        lines = _join_fragments(entries)
        if (search := self._search) is None:
            return lines
        return [
            _terminated(line) for line in lines if search(_COLOR.sub(b"", line.data).rstrip(b"\r\n"), 0) is not None
        ]


def whole_lines(entries: Iterable[LogLine]) -> list[LogLine]:
    """Return the entries as whole lines: the fragments of a long line are joined, and each line ends in a newline."""
    return list(map(_terminated, _join_fragments(entries)))


@lru_cache(8)
def line_filter(pattern: str, *, stderr_only: bool) -> LineFilter:
    """Return a cached filter, so that all readers of one log subscription share the compiled pattern."""
    return LineFilter(pattern, stderr_only=stderr_only)


_Search = Callable[[bytes, int], "re.Match[bytes] | None"]


@lru_cache(8)
def _compile(pattern: str) -> _Search:
    import re2  # imported late, since most log requests have no pattern

    options = re2.Options()
    options.log_errors, options.never_capture, options.never_nl = False, True, True
    options.max_mem = _MAX_MEMORY_BYTES
    try:
        search: _Search = re2.compile(pattern.encode(), options).search
    except re2.error as error:
        raise ValueError(f"invalid pattern: {error.args[0].decode(errors='replace')}") from error
    return search


def _compile_relaxed(pattern: str, gap: str) -> _Search | None:
    """Compile the looser form of a pattern, which searches log rows without decoding them.

    Return None if the pattern is empty or its looser form is too large. Every row must then be decoded.
    """
    try:
        return _compile(relax(pattern, gap)) if pattern else None
    except ValueError:
        return None


def _matching_rows(block: bytes, search: _Search) -> Iterator[bytes]:
    position = 0
    while (found := search(block, position)) is not None and (end := block.find(b"\n", found.start())) >= 0:
        yield block[block.rfind(b"\n", 0, found.start()) + 1 : end]
        position = end + 1


def _may_have_colors(block: bytes) -> bool:
    """Return whether a block may contain an ESC character, which starts a color code.

    JSON writes it as `u001b` after a backslash. RE2 finds that six times faster than Python's `in`.
    """
    return b"\x1b" in block or _compile("u001b")(block, 0) is not None


def _may_have_fragments(block: bytes) -> bool:
    """Return whether a block may contain a fragment of a long line.

    A fragment's row is long, so this looks for a long stretch of bytes without a newline.
    """
    step = MIN_FRAGMENT_ROW_BYTES // 2
    return any(block.find(b"\n", start, start + step) < 0 for start in range(0, len(block) - step, step))


def _terminated(line: LogLine) -> LogLine:
    return LogLine(line.at, line.stream, line.data + b"\n") if line.is_fragment else line


def _join_fragments(entries: Iterable[LogLine]) -> list[LogLine]:
    """Join the fragments of each long line into one entry, with the position and time of its first fragment."""
    lines: list[LogLine] = []
    unfinished: dict[Stream, int] = {}
    for entry in entries:
        index = unfinished.pop(entry.stream, None)
        if index is None:
            index = len(lines)
            lines.append(entry)
        else:
            lines[index] = LogLine(lines[index].at, entry.stream, lines[index].data + entry.data)
        if entry.is_fragment:
            unfinished[entry.stream] = index
    return lines
