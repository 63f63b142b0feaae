"""The template parser and its syntax tree."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from swarmpy.errors import SwarmError, invalid
from swarmpy.util.template.values import Function

_ACTION: Final = re.compile(
    r"\{\{(-(?=\s))?((?:\"(?:[^\"\\]|\\.)*\"|`[^`]*`|[^\"`}]|\}(?!\}))*?)((?<=\s)-)?\}\}", re.DOTALL
)
_TOKEN: Final = re.compile(
    r"""\s*(?:(?P<text>"(?:[^"\\]|\\.)*"|`[^`]*`)|(?P<number>-?\d+)|(?P<variable>\$\w*)|(?P<field>(?:\.\w+)+|\.)"""
    r"|(?P<word>\w+)|(?P<sign>:=|[|(),]))"
)
_ESCAPES: Final = {r"\t": "\t", r"\n": "\n"}
_ESCAPE: Final = re.compile(r"\\(?:[0-3][0-7]{2}|x[\da-fA-F]{2}|u[\da-fA-F]{4}|U[\da-fA-F]{8}|(.))", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Literal:
    value: str | int | bool | None


@dataclass(frozen=True, slots=True)
class Field:
    """A chain of field accesses such as `.A.B`, on `base` or, without one, on the current value (dot)."""

    names: tuple[str, ...]
    base: Operand | None = None


@dataclass(frozen=True, slots=True)
class Variable:
    name: str


@dataclass(frozen=True, slots=True)
class Call:
    function: str
    apply: Function


@dataclass(frozen=True, slots=True)
class Pipeline:
    """A pipeline of commands. Each command's result is passed as the last argument of the next."""

    commands: tuple[tuple[Operand, ...], ...]


Operand: TypeAlias = Literal | Field | Variable | Call | Pipeline


@dataclass(frozen=True, slots=True)
class OutputAction:
    pipeline: Pipeline


@dataclass(frozen=True, slots=True)
class AssignAction:
    name: str
    pipeline: Pipeline


@dataclass(frozen=True, slots=True)
class ControlBlock:
    """An `if`, `with` or `range` block.

    `names` are the variables it declares, and `otherwise` is the `else` branch.
    """

    kind: str
    names: tuple[str, ...]
    pipeline: Pipeline
    body: tuple[Part, ...]
    otherwise: tuple[Part, ...] = ()


Part: TypeAlias = str | OutputAction | AssignAction | ControlBlock


def parse_parts(source: str, functions: Mapping[str, Function], *, with_escapes: bool) -> tuple[Part, ...]:
    """Parse a template into syntax tree nodes.

    Args:
        functions, with_escapes: see `parse`.

    Raises:
        SwarmError: INVALID_ARGUMENT for a syntax error.
    """
    pieces: list[str | _ActionParser] = []
    escapes = _ESCAPES if with_escapes else {}
    position, trims = 0, False
    # Use `find` and `match`, because `_ACTION.search` would rescan the rest of the text from every unclosed `{{`.
    # Stopping at the first unclosed `{{` loses nothing, since it is a syntax error.
    while (start := source.find("{{", position)) >= 0 and (match := _ACTION.match(source, start)):
        pieces.append(_parse_text(source[position : match.start()], source, escapes, left=trims, right=bool(match[1])))
        if not match[2].strip().startswith("/*"):
            pieces.append(_ActionParser(match[2].strip(), source, functions))
        position, trims = match.end(), bool(match[3])
    pieces.append(_parse_text(source[position:], source, escapes, left=trims, right=False))
    reader = _BlockParser([piece for piece in pieces if piece != ""])
    parts, end = reader.parse_until_end()
    if end is not None:
        raise end.syntax_error("has no matching if, with or range")
    return parts


def _parse_text(text: str, source: str, escapes: Mapping[str, str], *, left: bool, right: bool) -> str:
    if "{{" in text or ("}}" in text and escapes):
        raise invalid(f"the template {source!r} has an unmatched {'{{' if '{{' in text else '}}'}")
    for escape, character in escapes.items():
        text = text.replace(escape, character)
    text = text.lstrip() if left else text
    return text.rstrip() if right else text


class _ActionParser:
    """Tokenizer and parser for a single `{{...}}` action."""

    def __init__(self, text: str, source: str, functions: Mapping[str, Function]) -> None:
        self._text, self._source, self._functions = text, source, functions
        self._tokens: deque[tuple[str, str, bool]] = deque()
        position = 0
        while position < len(text):
            match = _TOKEN.match(text, position)
            if match is None or match.lastgroup is None:
                raise self.syntax_error("has invalid syntax")
            self._tokens.append((match.lastgroup, match[match.lastgroup], match.start(match.lastgroup) == position))
            position = match.end()
        self.keyword = self._tokens[0][1] if self._tokens and self._tokens[0][0] == "word" else ""

    def syntax_error(self, why: str) -> SwarmError:
        return invalid(
            f"{{{{{self._text}}}}} in the template {self._source!r} {why}: use a field (such as {{{{.ID}}}}),"
            f" an if, with or range block closed by {{{{end}}}}, or a function with its arguments: "
            f"{', '.join(self._functions)}"
        )

    def skip_keyword(self) -> None:
        """Consume the leading keyword."""
        del self._tokens[0]
        self.keyword = self._tokens[0][1] if self._tokens and self._tokens[0][0] == "word" else ""

    def parse_declaration(self) -> tuple[str, ...]:
        """Consume a leading `$a, $b :=` declaration, if any, and return the variable names."""
        signs = [value for kind, value, _ in self._tokens if kind == "sign"]
        if ":=" not in signs:
            return ()
        end = next(i for i, token in enumerate(self._tokens) if token[1] == ":=")
        taken = [self._tokens.popleft() for _ in range(end + 1)]
        return tuple(value for kind, value, _ in taken if kind == "variable")

    def parse_pipeline(self) -> Pipeline:
        """Parse all remaining tokens as a pipeline."""
        found = self._parse_commands()
        if self._tokens:
            raise self.syntax_error("has invalid syntax")
        return found

    def _parse_commands(self) -> Pipeline:
        commands: list[list[Operand]] = [[]]
        while self._tokens and self._tokens[0][1] != ")":
            kind, value, adjacent = self._tokens.popleft()
            if (kind, value) == ("sign", "|"):
                commands.append([])
            elif kind == "field" and adjacent and commands[-1] and isinstance(commands[-1][-1], Pipeline | Variable):
                commands[-1][-1] = Field(_split_field_chain(value), commands[-1][-1])
            else:
                commands[-1].append(self._parse_operand(kind, value))
        if not all(commands):
            raise self.syntax_error("is not supported")
        return Pipeline(tuple(map(tuple, commands)))

    def _parse_operand(self, kind: str, value: str) -> Operand:
        match kind, value:
            case "text", _:
                return Literal(self._unescape(value[1:-1]) if value.startswith('"') else value.strip("`"))
            case "number", _ if len(value) < 20:
                return Literal(int(value))
            case "variable", _:
                return Variable(value)
            case "field", _:
                return Field(_split_field_chain(value))
            case "word", "true" | "false" | "nil":
                return Literal({"true": True, "false": False, "nil": None}[value])
            case "word", _ if value in self._functions:
                return Call(value, self._functions[value])
            case "sign", "(":
                inner = self._parse_commands()
                if not self._tokens:
                    raise self.syntax_error("is missing a closing parenthesis")
                del self._tokens[0]
                return inner
        raise self.syntax_error("is not supported")

    def _unescape(self, text: str) -> str:
        r"""Decode Go escape sequences, such as `\033`, in the body of a quoted string."""

        def decode_escape(match: re.Match[str]) -> str:
            if match[1] is not None and match[1] not in 'abfnrtv\\"':
                raise self.syntax_error(f"has an invalid escape sequence {match[0]}")
            try:
                decoded = match[0].encode("ascii").decode("unicode_escape")
                decoded.encode()
            except UnicodeError as error:
                raise self.syntax_error(f"has an invalid escape sequence {match[0]}") from error
            return decoded

        return _ESCAPE.sub(decode_escape, text)


def _split_field_chain(chain: str) -> tuple[str, ...]:
    return tuple(filter(None, chain.split(".")))


class _BlockParser:
    """Parser that nests a flat sequence of text and actions into `if`, `with` and `range` blocks."""

    def __init__(self, pieces: Sequence[str | _ActionParser]) -> None:
        self._rest = deque(pieces)

    def parse_until_end(self) -> tuple[tuple[Part, ...], _ActionParser | None]:
        """Parse up to this level's next `else` or `end`. Return the parts and that action, or None
        at the end of input.
        """
        parts: list[Part] = []
        while self._rest:
            piece = self._rest.popleft()
            if isinstance(piece, str):
                parts.append(piece)
            elif piece.keyword in ("else", "end"):
                return tuple(parts), piece
            elif piece.keyword in ("if", "with", "range"):
                parts.append(self._parse_block(piece))
            elif names := piece.parse_declaration():
                parts.append(AssignAction(names[0], piece.parse_pipeline()))
            else:
                parts.append(OutputAction(piece.parse_pipeline()))
        return tuple(parts), None

    def _parse_block(self, opening: _ActionParser) -> ControlBlock:
        kind = opening.keyword
        opening.skip_keyword()
        names, pipeline = opening.parse_declaration(), opening.parse_pipeline()
        body, end = self.parse_until_end()
        otherwise: tuple[Part, ...] = ()
        if end is not None and end.keyword == "else":
            end.skip_keyword()
            if end.keyword in ("if", "with"):  # `else if` is a nested block that shares the `end`
                return ControlBlock(kind, names, pipeline, body, (self._parse_block(end),))
            otherwise, end = self.parse_until_end()
        if end is None:
            raise opening.syntax_error("has no {{end}}")
        return ControlBlock(kind, names, pipeline, body, otherwise)
