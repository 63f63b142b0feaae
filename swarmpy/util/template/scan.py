"""Linear-time scanner for `{{...}}` placeholders in text that need not be a valid template."""

from __future__ import annotations

from collections.abc import Callable, Iterator


def placeholder_spans(text: str) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each placeholder, braces included.

    A placeholder ends at the first `}}`. If the text between the braces spans several lines, it is not a placeholder.
    """
    position = 0
    while (start := text.find("{{", position)) >= 0 and (end := text.find("}}", start + 2)) >= 0:
        position = end + 2
        above, newline, _ = text[start:end].rstrip().rpartition("\n")
        # A placeholder cannot span lines, except for whitespace next to its braces. So look for a later `{{`: either on
        # the last line of the enclosed text, or followed only by whitespace before that line.
        if newline:
            start = text.find("{{", start + len(above.rstrip()) - 2, end)
        if start >= 0:
            yield start, position


def substitute(text: str, value: Callable[[str], str]) -> str:
    """Return `text` with each placeholder replaced by `value(placeholder)`, which receives the braces too."""
    pieces: list[str] = []
    position = 0
    for start, end in placeholder_spans(text):
        pieces += text[position:start], value(text[start:end])
        position = end
    return "".join((*pieces, text[position:]))
