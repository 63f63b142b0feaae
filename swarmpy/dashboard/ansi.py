"""Conversion of a log line with terminal escape sequences to spans of text with CSS classes. Pure."""

from __future__ import annotations

import colorsys
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple

MAX_SEQUENCES: Final = 128
"""The maximum number of escape sequences in a styled log line.

A line with more is shown without styles, which limits the parsing time and the number of HTML elements.
"""

_ESCAPE_SEQUENCE: Final = re.compile(
    r"\x1b(?:\[([0-9;]{0,64})m|\[[0-?]{0,64}[ -/]{0,4}[@-~]|\][^\x07\x1b]{0,2048}(?:\x07|\x1b\\)|[ -/]?[0-~])"
)
"""Matches a terminal escape sequence. The capture group holds the parameters of a style (SGR) sequence.

Other sequences move the cursor or set a title, and are dropped.
"""
_CONTROL_CHARACTERS: Final = dict.fromkeys(code for code in (*range(32), 127) if chr(code) != "\t")
_ATTRIBUTES: Final = {1: "bold", 2: "dim", 3: "italic", 4: "underline"}
_ENDED_ATTRIBUTES: Final = {22: {"bold", "dim"}, 23: {"italic"}, 24: {"underline"}}
_COLORS_BY_HUE: Final = (1, 3, 2, 6, 4, 5)
_BLACK: Final = 0
_WHITE: Final = 7


class Span(NamedTuple):
    text: str
    classes: str = ""


@dataclass(frozen=True)
class _Style:
    """A text style, limited to the terminal's eight basic colors.

    Other colors are rounded to these, because the page's Content Security Policy forbids inline styles.
    """

    foreground: int | None = None
    background: int | None = None
    attributes: frozenset[str] = frozenset()

    @property
    def classes(self) -> str:
        colors = {"fg": self.foreground, "bg": self.background}
        return " ".join([*(f"{layer}-{n}" for layer, n in colors.items() if n is not None), *sorted(self.attributes)])


def parse_spans(line: str) -> list[Span]:
    """Split a line into spans of equally styled text, and drop its control characters.

    Each line starts in the default style: a style never carries over from the previous line.
    """
    # A progress bar separates its updates with carriage returns. Use spaces, so that the updates stay apart.
    line = line.strip("\r").replace("\r", " ")
    spans, style, parts = [], _Style(), _ESCAPE_SEQUENCE.split(line)  # text and parameters alternate
    if len(parts) // 2 > MAX_SEQUENCES:
        parts = ["".join(parts[::2])]
    for number, part in enumerate(parts):
        if number % 2 and part is not None:
            style = _apply(style, part)
        elif part and (text := part.translate(_CONTROL_CHARACTERS)):
            spans.append(Span(text, style.classes))
    return spans


def mark(spans: list[Span], start: int, end: int) -> list[Span]:
    """Return the spans with a search match highlighted by the CSS class `found`.

    `start` and `end` are the offsets of the match in the concatenated text of all spans.
    """
    marked, offset = [], 0
    for text, classes in spans:
        left, right = max(0, start - offset), max(0, end - offset)
        parts = Span(text[:left], classes), Span(text[left:right], "found"), Span(text[right:], classes)
        marked += [part for part in parts if part.text]
        offset += len(text)
    return marked


@lru_cache(maxsize=1024)
def _apply(style: _Style, parameters: str) -> _Style:
    codes = (int(code or 0) for code in parameters.split(";"))
    for code in codes:
        group, digit = divmod(code, 10)
        if code == 0:
            style = _Style()
        elif code in _ATTRIBUTES:
            style = replace(style, attributes=style.attributes | {_ATTRIBUTES[code]})
        elif code in _ENDED_ATTRIBUTES:
            style = replace(style, attributes=style.attributes - _ENDED_ATTRIBUTES[code])
        elif group in (3, 9, 4, 10):  # foreground and background, each normal and bright
            color = _extended_color(codes) if digit == 8 else None if digit == 9 else digit
            style = replace(style, foreground=color) if group in (3, 9) else replace(style, background=color)
    return style


def _extended_color(codes: Iterator[int]) -> int | None:
    """Consume `5;INDEX` or `2;RED;GREEN;BLUE`, and return the nearest basic color."""
    mode = next(codes, 0)
    match mode, *islice(codes, 1 if mode == 5 else 3):
        case 5, index if index < 16:
            return index % 8
        case 5, index if index < 232:  # a 6x6x6 RGB color cube
            return _nearest_color((index - 16) // 36 / 5, (index - 16) // 6 % 6 / 5, (index - 16) % 6 / 5)
        case 5, index:  # 24 grays
            return _BLACK if index < 244 else _WHITE
        case 2, red, green, blue:
            return _nearest_color(*(min(level, 255) / 255 for level in (red, green, blue)))
    return None


def _nearest_color(red: float, green: float, blue: float) -> int:
    hue, saturation, brightness = colorsys.rgb_to_hsv(red, green, blue)
    if saturation < 0.25:
        return _BLACK if brightness < 0.5 else _WHITE
    return _COLORS_BY_HUE[round(hue * 6) % 6]
