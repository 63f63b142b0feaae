"""YAML parsing into a tree whose nodes record their file and line."""

from __future__ import annotations

import codecs
import contextlib
import re
from bisect import bisect_left
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

import yaml
from yaml.composer import Composer
from yaml.constructor import SafeConstructor
from yaml.resolver import BaseResolver

from swarmpy.compose.files.limits import MAX_DEPTH, MAX_KEY_LENGTH, MAX_NUMBER_LENGTH, LimitError, YamlExpansionBudget
from swarmpy.compose.files.yaml_errors import describe_lookalike, explain_yaml_error, non_string_key_message
from swarmpy.errors import SwarmError, invalid

Scalar: TypeAlias = str | int | float | bool | None

OVERRIDE: Final = "!override"
RESET: Final = "!reset"


@dataclass(frozen=True)
class SourceLocation:
    """A source location, with a 1-based line. `path` is the original key path if the value was moved to another key."""

    file: str
    line: int
    path: str = ""

    def __str__(self) -> str:
        return f"{self.file}:{self.line}"


@dataclass(frozen=True)
class YamlNode:
    """A YAML value with the source location of its key or list item.

    `tag` is `OVERRIDE` or `RESET` if the value replaces or removes that of earlier files. `written` is the
    source text of a number or boolean (`1.10`, `0755`), or of a string that other parsers may read as a number.
    `relative_path` is the source of a bind mount as it was written, if that has been made absolute.
    `is_interpolated` marks a string that variables have changed. `defines_anchor` marks the value of a key that has an
    anchor on it or inside it; an alias does not count.
    """

    value: Scalar | list[YamlNode] | dict[str, YamlNode]
    location: SourceLocation
    tag: str = ""
    written: str = ""
    relative_path: str = ""
    is_interpolated: bool = False
    defines_anchor: bool = False

    @property
    def mapping(self) -> dict[str, YamlNode]:
        """The value as a mapping; null counts as empty.

        Raises:
            SwarmError: INVALID_ARGUMENT if it is not a mapping.
        """
        if self.value is None:
            return {}
        if not isinstance(self.value, dict):
            raise invalid(not_a_mapping_message(self.value))
        return self.value

    @property
    def items(self) -> list[YamlNode]:
        """The value as a list; null counts as empty.

        Raises:
            SwarmError: INVALID_ARGUMENT if it is not a list.
        """
        if self.value is None:
            return []
        if not isinstance(self.value, list):
            hint = ': start each of its lines with "- "'
            if isinstance(self.value, str):
                hint = _hint(self.value, colon=False) or ": put [ ] around it"
            raise invalid(f"must be a list, not {describe_type(self.value)}{hint}")
        return self.value

    def to_python(self) -> Any:
        """Return the value as plain Python data, without source locations."""
        match self.value:
            case dict():
                return {key: node.to_python() for key, node in self.value.items()}
            case list():
                return [node.to_python() for node in self.value]
        return self.value


def describe_type(value: object) -> str:
    """Describe a value's type for an error message, such as "a list"."""
    match value:
        case dict():
            return "a mapping"
        case list():
            return "a list"
        case bool():
            return "true or false"
        case int() | float():
            return "a number"
        case None:
            return "empty"
    return "text"


def not_a_mapping_message(value: object) -> str:
    """Return the error message for a value that should be a mapping."""
    return f"must be a mapping, not {describe_type(value)}{_hint(value)}"


def _hint(value: object, *, colon: bool = True) -> str:
    """Suggest a fix for a string that was probably meant as a mapping or list, such as adding a missing space."""
    if not isinstance(value, str):
        return ""
    if reason := describe_lookalike(value, "it"):
        return f"; {reason}"
    if (match := re.match(r"(-)\S|[\w.-]+(:)[^\s/]", value)) and (colon or match[1]):
        return f": put a space after the {'dash' if match[1] else 'colon'}"
    return ""


_RANGE: Final = re.compile(r"(\d{1,5})-(\d{1,5})")
_EMPTY: Final = ("", "---", "...")
"""Lines without content: blank lines and YAML document markers."""
_LINE_ENDS: Final = ("\0", "\r", "\n", "\x85", "\u2028", "\u2029")


def _check_depth(depth: int, location: SourceLocation) -> None:
    if depth >= MAX_DEPTH:
        raise LimitError(f"{location}: its values are nested too deep: the limit is {MAX_DEPTH} levels")


class _TabParser(yaml.SafeLoader):
    """PyYAML's parser in Python, which is made to accept tabs in more places than libyaml does."""

    def scan_to_next_token(self) -> None:
        """Treat tabs as whitespace except in indentation, as the YAML spec and the Docker CLI do."""
        super().scan_to_next_token()
        while self.peek() == "\t" and (self.flow_level or self._is_separator_tab()):
            while self.peek() in (" ", "\t"):
                self.forward()
            super().scan_to_next_token()

    def scan_plain_spaces(self, indent: int, start_mark: Any) -> Any:
        """Keep tabs inside an unquoted scalar, and drop trailing ones."""
        length = 0
        while self.peek(length) in (" ", "\t"):
            length += 1
        spaces = self.prefix(length)
        if "\t" in spaces:
            self.forward(length)
            if self.peek() not in _LINE_ENDS:
                return [spaces]
        return super().scan_plain_spaces(indent, start_mark)

    def _is_separator_tab(self) -> bool:
        """Return whether the current tab is not indentation: it follows other text, or its line has no content."""
        before = self.buffer[self.pointer - self.column : self.pointer]
        length = 1
        while self.peek(length) in (" ", "\t"):
            length += 1
        return bool(before.strip()) or self.peek(length) in (*_LINE_ENDS, "#")


class _Loader(Composer, SafeConstructor, BaseResolver):
    """A loader with YAML 1.2 scalars: `yes` is a string, and `22:22` is not a base-60 number.

    `0o17` is a string too: the only octal values in a stack file are file modes, which are parsed from their digits.
    """

    def __init__(self, parser: yaml.CSafeLoader | _TabParser, file: str) -> None:
        Composer.__init__(self)
        SafeConstructor.__init__(self)
        BaseResolver.__init__(self)
        # Only the parser's events are used: libyaml's own composer has no limits, and refuses a redefined anchor.
        self.check_event, self.get_event = parser.check_event, parser.get_event
        self.peek_event: Callable[[], Any] = parser.peek_event
        self._file = file
        self._depth = 0
        self._anchor_offsets: list[int] = []
        self._budget = YamlExpansionBudget()

    def compose_node(self, parent: yaml.Node | None, index: Any) -> yaml.Node | None:
        """Compose a node, enforcing size and depth limits and allowing anchors to be redefined, as
        the YAML spec does.
        """
        event = self.peek_event()
        if event.anchor is not None and not isinstance(event, yaml.AliasEvent):
            self.anchors.pop(event.anchor, None)
            self._anchor_offsets.append(event.start_mark.index)
        if isinstance(event, yaml.ScalarEvent) and event.tag == "!":
            event.implicit = (True, False)  # a lone `!` is null, as in Docker; libyaml would make it a string
        location = SourceLocation(self._file, event.start_mark.line + 1)
        _check_depth(self._depth, location)
        is_key = index is None and parent is not None
        self._budget.charge(values=not is_key, where=location)
        self._depth += 1
        node = super().compose_node(parent, index)
        self._depth -= 1
        return node

    def defines_anchor(self, key: yaml.Node, value: yaml.Node) -> bool:
        """Return whether the text of a mapping's entry has an anchor. The value of an alias ends before its key."""
        offsets = self._anchor_offsets
        return bisect_left(offsets, key.end_mark.index) < bisect_left(offsets, value.end_mark.index)

    def first_document(self) -> yaml.Node | None:
        """Return the first document that is not empty."""
        while self.check_node():
            node = self.get_node()
            if node is not None and (node.value or not isinstance(node, yaml.ScalarNode)):
                return node
        return None

    def next_document_line(self, text: str) -> int:
        """Return the line where a further document starts, or 0 if there is none. A trailing `---` does not count.

        That document is not parsed, so it need not be valid YAML.
        """
        if not self.check_node():
            return 0
        start = self.peek_event().start_mark
        lines = text[start.index :].splitlines()
        return 0 if all(line.partition("#")[0].strip() in _EMPTY for line in lines) else start.line + 1


def _compose(text: str, file: str) -> tuple[_Loader, yaml.Node | None, int]:
    """Return a loader, the first document that is not empty, and the line of a further document or 0.

    libyaml is many times faster than the parser in Python. But it refuses some valid tabs, and its errors do not say
    what it has found, so the other parser decides about a text that libyaml refuses. It also gets a text with a stray
    byte order mark, which libyaml would take for indentation.
    """

    def compose_with(parser: yaml.CSafeLoader | _TabParser) -> tuple[_Loader, yaml.Node | None, int]:
        loader = _Loader(parser, file)
        return loader, loader.first_document(), loader.next_document_line(text)

    if "\ufeff" not in text:
        with contextlib.suppress(yaml.YAMLError, UnicodeError):
            return compose_with(yaml.CSafeLoader(text))
    return compose_with(_TabParser(text))


class _UnquotedScalar(str):
    """The source text of a number or boolean, to be dumped without quotes."""


class _Dumper(yaml.CSafeDumper):
    """A dumper that quotes strings which YAML 1.1, Docker or `_Loader` would read as another type."""


for _tag, _pattern, _first in (
    ("bool", r"true|True|TRUE|false|False|FALSE", "tTfF"),
    ("int", r"[-+]?[0-9]+|0x[0-9a-fA-F]+", "-+0123456789"),
    (
        "float",
        r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)",
        "-+.0123456789",
    ),
    ("null", r"~|null|Null|NULL|", ["~", "n", "N", ""]),
    ("merge", r"<<", "<"),
):
    for _class in (_Loader, _Dumper):
        _class.add_implicit_resolver(f"tag:yaml.org,2002:{_tag}", re.compile(f"(?:{_pattern})\\Z"), list(_first))
_Dumper.add_implicit_resolver("tag:yaml.org,2002:int", re.compile(r"0o[0-7]+\Z"), ["0"])  # a number for Docker


def _represent(dumper: _Dumper, text: _UnquotedScalar) -> yaml.Node:
    tag = dumper.resolve(yaml.ScalarNode, str(text), (True, False))  # type: ignore[no-untyped-call]  # stubs lack it
    return dumper.represent_scalar(tag, str(text))


_Dumper.add_representer(_UnquotedScalar, _represent)

_STANDARD_TAG_PREFIX: Final = "tag:yaml.org,2002:"
_TAGS: Final[Mapping[type[yaml.Node], tuple[str, ...]]] = {
    yaml.MappingNode: ("!!map",),
    yaml.SequenceNode: ("!!seq",),
    yaml.ScalarNode: ("!!str", "!!int", "!!float", "!!bool", "!!null"),
}


DiagnosticCallback = Callable[[SourceLocation, str, str], None]
"""Callback for errors and warnings. Takes the location, the key path (empty if unknown) and a message."""


def raise_diagnostic(location: SourceLocation, path: str, message: str) -> None:
    """Raise the error immediately. This is the default `DiagnosticCallback`, for callers that collect no errors."""
    raise invalid(f"{location}: {f'{path}: ' if path else ''}{message}")


def parse(
    text: str,
    file: str,
    on_error: DiagnosticCallback = raise_diagnostic,
    on_warning: DiagnosticCallback = raise_diagnostic,
    budget: YamlExpansionBudget | None = None,
) -> YamlNode:
    """Parse the first document of a YAML text. Like Docker, ignore any others.

    Args:
        file: the file name for source locations.
        on_error: called for recoverable errors, such as a duplicate key.
        on_warning: called with a warning if another document follows.
        budget: the expansion limit shared by all files of a stack.

    Raises:
        SwarmError: INVALID_ARGUMENT, with file and line.
    """
    try:
        loader, root, next_line = _compose(text, file)
        if root is None:
            return YamlNode({}, SourceLocation(file, 1))
        if next_line:
            message = "a second YAML document starts here and is ignored, as in Docker: move it to its own file"
            on_warning(SourceLocation(file, next_line), "", message)
        return _TreeBuilder(file, loader, on_error, budget or YamlExpansionBudget()).build(
            root, SourceLocation(file, root.start_mark.line + 1)
        )
    except yaml.MarkedYAMLError as error:
        line, reason = explain_yaml_error(error, text)
        raise invalid(f"{file}:{line}: not valid YAML: {reason}") from error
    except yaml.YAMLError as error:
        raise invalid(f"{file}: not valid YAML: {' '.join(str(error).split())}") from error
    except (ValueError, OverflowError) as error:  # PyYAML does not check the range of a Unicode escape
        raise invalid(f"{file}: not valid YAML: {error}") from error


def dump_yaml(document: YamlNode, encoding: str | None = None) -> str:
    """Serialize a document as YAML that `parse` reads back as the same values.

    Args:
        encoding: the output encoding. Unless it is a UTF encoding, non-ASCII characters are escaped.
    """
    is_unicode = codecs.lookup(encoding or "utf-8").name.startswith("utf")
    return yaml.dump(_as_written(document), Dumper=_Dumper, sort_keys=False, allow_unicode=is_unicode)


def _as_written(node: YamlNode) -> Any:
    match node.value:
        case dict():
            return {key: _as_written(child) for key, child in node.value.items()}
        case list():
            return [_as_written(child) for child in node.value]
    return _UnquotedScalar(node.written) if node.written else node.value


def _may_be_a_number(node: yaml.Node) -> bool:
    """Return whether a scalar is unquoted and starts with a digit, so other parsers may read it as a number or date."""
    return isinstance(node, yaml.ScalarNode) and not node.style and node.value[:1].isdecimal()


class _TreeBuilder:
    def __init__(self, file: str, loader: _Loader, on_error: DiagnosticCallback, budget: YamlExpansionBudget) -> None:
        self._file = file
        self._on_error = on_error
        self._loader = loader
        self._budget = budget
        self._open: set[int] = set()

    def build(self, node: yaml.Node, location: SourceLocation) -> YamlNode:
        self._budget.charge(values=1, characters=len(node.value) if isinstance(node.value, str) else 0, where=location)
        _check_depth(len(self._open), location)
        if id(node) in self._open:
            raise invalid(f"{location}: an alias refers to a value that contains it: remove the circular reference")
        self._open.add(id(node))
        try:
            tag = node.tag.replace(_STANDARD_TAG_PREFIX, "!!")
            if tag == RESET:
                return YamlNode(None, location, tag)
            if tag not in (OVERRIDE, *_TAGS[type(node)]):
                raise invalid(
                    f"{location}: the tag {tag} is not supported: put quotes around a string that starts with !"
                )
            value = self._value(node, location)
            as_written = node.value if isinstance(value, int | float) or _may_be_a_number(node) else ""
            return YamlNode(value, location, tag if tag == OVERRIDE else "", as_written)
        finally:
            self._open.discard(id(node))

    def _value(self, node: yaml.Node, location: SourceLocation) -> Scalar | list[YamlNode] | dict[str, YamlNode]:
        match node:
            case yaml.MappingNode():
                return self._mapping(node)
            case yaml.SequenceNode():
                return self._items(node)
        assert isinstance(node, yaml.ScalarNode), "a node is a mapping, a sequence or a scalar"
        return self._scalar(node, location)

    def _scalar(self, node: yaml.ScalarNode, location: SourceLocation) -> Scalar:
        tag: str = node.tag
        if tag == OVERRIDE:  # this tag does not specify a type
            is_plain = not node.style
            tag = self._loader.resolve(yaml.ScalarNode, node.value, (is_plain, False))  # type: ignore[no-untyped-call]  # stubs lack it
        if tag == f"{_STANDARD_TAG_PREFIX}str":
            return str(node.value)
        if (
            tag in (f"{_STANDARD_TAG_PREFIX}int", f"{_STANDARD_TAG_PREFIX}float")
            and len(node.value) > MAX_NUMBER_LENGTH
        ):
            return str(node.value)
        if tag == f"{_STANDARD_TAG_PREFIX}int" and re.fullmatch(r"[-+]?[0-9]+", node.value):
            return int(node.value)  # 0123 is 123, as in YAML 1.2
        try:
            value: Scalar = self._loader.construct_object(yaml.ScalarNode(tag, node.value))
        except (ValueError, LookupError) as error:
            raise invalid(
                f'{location}: "{node.value}" is not a valid {tag.replace(_STANDARD_TAG_PREFIX, "!!")}'
            ) from error
        return value

    def _items(self, node: yaml.SequenceNode) -> list[YamlNode]:
        items = [self.build(item, self._location(item)) for item in node.value]
        for item in items:
            if item.tag:
                raise invalid(f"{item.location}: {item.tag} can only be used on the value of a key, not on a list item")
        return items

    def _mapping(self, node: yaml.MappingNode) -> dict[str, YamlNode]:
        entries: dict[str, YamlNode] = {}
        merged: list[dict[str, YamlNode]] = []
        for key, value in node.value:
            location = self._location(key)
            if key.tag == "tag:yaml.org,2002:merge":
                merged.append(self._resolve_merge_key(value, location))
                continue
            if not isinstance(key, yaml.ScalarNode):
                raise invalid(f"{location}: {non_string_key_message(key)}")
            if len(key.value) > MAX_KEY_LENGTH:
                raise LimitError(f"{location}: a key has more than {MAX_KEY_LENGTH} characters: shorten it")
            self._budget.charge(characters=len(key.value), where=location)
            if key.value in entries:
                first = entries[key.value].location.line
                self._on_error(location, "", f'duplicate key "{key.value}" (first on line {first}): remove one')
            child = self.build(value, location)
            has_anchor = self._loader.defines_anchor(key, value)
            entries[key.value] = replace(child, defines_anchor=True) if has_anchor else child
        return {name: child for source in (*reversed(merged), entries) for name, child in source.items()}

    def _resolve_merge_key(self, value: yaml.Node, location: SourceLocation) -> dict[str, YamlNode]:
        sources = value.value if isinstance(value, yaml.SequenceNode) else [value]
        merged: dict[str, YamlNode] = {}
        for source in reversed(sources):
            if not isinstance(source, yaml.MappingNode):
                raise invalid(f"{location}: << needs a mapping, or a list of mappings")
            merged.update(self.build(source, location).mapping)
        return merged

    def _location(self, node: yaml.Node) -> SourceLocation:
        return SourceLocation(self._file, node.start_mark.line + 1)


def map_text(
    node: YamlNode,
    change: Callable[[str, SourceLocation], Scalar],
    path: str = "",
    on_error: DiagnosticCallback = raise_diagnostic,
) -> YamlNode:
    """Return the tree with every string replaced by `change(text, location)`.

    Args:
        on_error: called with the error if `change` rejects a string, which is then left unchanged.
    """
    match node.value:
        case dict():
            child_paths = {key: f"{path[:MAX_KEY_LENGTH]}.{key}".lstrip(".") for key in node.value}
            children = {key: map_text(child, change, child_paths[key], on_error) for key, child in node.value.items()}
            return YamlNode(children, node.location, node.tag)
        case list():
            items = [map_text(child, change, f"{path}[{i}]", on_error) for i, child in enumerate(node.value)]
            return YamlNode(items, node.location, node.tag)
        case str():
            try:
                changed = change(node.value, node.location)
                return (
                    node if changed == node.value else YamlNode(changed, node.location, node.tag, is_interpolated=True)
                )
            except LimitError as error:
                raise LimitError(f"{node.location}: {error.message}") from error
            except SwarmError as error:
                on_error(node.location, path, error.message)
    return node


def charge_for_copy(node: YamlNode, budget: YamlExpansionBudget, location: SourceLocation) -> None:
    """Charge the budget for one more copy of a value."""
    budget.charge(values=1, characters=len(node.value) if isinstance(node.value, str) else 0, where=location)
    if isinstance(node.value, dict):
        for key, child in node.value.items():
            budget.charge(characters=len(key), where=location)
            charge_for_copy(child, budget, location)
    elif isinstance(node.value, list):
        for child in node.value:
            charge_for_copy(child, budget, location)


def charge_for_ports(service: YamlNode, budget: YamlExpansionBudget) -> None:
    """Charge the budget for the size of a service's port ranges before they are expanded."""
    keys = service.value if isinstance(service.value, dict) else {}
    for node in (keys[key] for key in ("ports", "expose") if key in keys):
        for item in node.value if isinstance(node.value, list) else ():
            spans = [abs(int(last) - int(first)) for first, last in _RANGE.findall(str(item.to_python()))]
            budget.charge(values=min(max(spans, default=0), 65_535), where=item.location)
