"""User-friendly messages for YAML syntax errors, replacing PyYAML's token-level ones.

They also point out Unicode look-alikes of YAML syntax, such as smart quotes pasted from a web page or word processor.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

import yaml

_UNQUOTED_BRACES: Final = "a string that starts with {{ needs quotes around it"
_UNRENDERED_TEMPLATE: Final = "this line is an unrendered template: render the file first, such as with Ansible or Helm"

_MAX_EXAMINED_CHARACTERS: Final = 500
"""Maximum characters per line to search for an error's cause, since some patterns take quadratic time."""

_INDENT_HINT: Final = "indent it like its siblings"
QUOTE_HINT: Final = 'put quotes around a string that contains ": "'
_EXPLANATIONS: Final = (
    (r"found undefined alias '(.+)'", r"alias *\1 is undefined: define the anchor &\1 first, or put quotes around it"),
    (r"found character '\\t' .*", "this line is indented with a tab: indent with spaces"),
    (r"found character '(.+)' that cannot.*", r"an unquoted string cannot start with \1: put quotes around it"),
    (r"expected alphabetic or numeric .*", "* and & start aliases and anchors: put quotes around the string"),
    (r"found unknown escape character '(.)'", r"\\\1 is not a valid escape in double quotes: use single quotes"),
    (
        r"expected chomping or indentation indicators.*",
        "| and > start a block scalar on the following lines: put quotes around a string that starts with them",
    ),
    (r"sequence entries are not allowed here", "a list must start on its own line"),
    (
        r"expected <block end>, but found '<scalar>'",
        "there is text after a closing quote: put quotes around the whole value",
    ),
    (r"expected <block end>, but found '-'", f"a list item among mapping keys: {_INDENT_HINT}"),
    (
        r"expected <block end>, but found '\?'",
        f"a mapping key among list items: {_INDENT_HINT}, or start it with a dash",
    ),
    (
        r"expected <block end>, but found '<block .*",
        f"this line has inconsistent indentation: {_INDENT_HINT}",
    ),
)

_LOOKALIKE_KINDS: Final = {
    "space": "\u00a0\u2002\u2003\u2009\u202f\u3000",
    "colon": "\uff1a\ufe55",
    "comma": "\uff0c\u3001",
    "quote": "\u201c\u201d\u201e\u201f\u2018\u2019\u201a\u00ab\u00bb\uff02",
    "dash": "\u2010\u2011\u2012\u2013\u2014\u2212",
}
_LOOKALIKES: Final = {character: kind for kind, characters in _LOOKALIKE_KINDS.items() for character in characters}
_INVISIBLE: Final = "\u200b\u200c\u200d\u2060\ufeff\u00ad"
_SUSPICIOUS: Final = re.compile(f"[{_INVISIBLE}{''.join(_LOOKALIKES)}]")
_FREE_TEXT: Final = re.compile(
    rf"""'[^']*'|"(?:[^"\\]|\\.)*"|(?:^|\s)\#.*|(?<=\w)[\u2018\u2019](?=\w)|(?<=\S)\s*[{_LOOKALIKE_KINDS["dash"]}]"""
)
"""Matches text where any character is valid: quoted strings, comments, and apostrophes or dashes in prose."""


class YamlSyntaxProblem(NamedTuple):
    """A YAML syntax error: its 1-based line number and an explanation."""

    line: int
    why: str


def explain_yaml_error(error: yaml.MarkedYAMLError, text: str) -> YamlSyntaxProblem:
    """Translate a PyYAML error into the offending line number and a helpful explanation."""
    mark = error.problem_mark or error.context_mark
    line = mark.line if mark else 0
    start_line = error.context_mark.line if error.context_mark else line
    problem = error.problem or error.context or ""
    lines = [text_line[:_MAX_EXAMINED_CHARACTERS] for text_line in text.splitlines()]
    for number in (line, line - 1):
        if not 0 <= number < len(lines):
            continue
        # On the line before the error, check only the key: the value there may validly contain any text.
        suspect = lines[number] if number == line else lines[number].partition(": ")[0]
        if reason := _non_yaml_message(suspect) or describe_lookalike(outside_quotes(suspect), "this line"):
            return YamlSyntaxProblem(number + 1, reason)
    if "unexpected end of stream" in problem:
        return YamlSyntaxProblem(start_line + 1, "the quote that starts here is never closed")
    if match := re.match(r"expected ',' or '([\]}])'", problem):
        if line < len(lines) and "${" in outside_quotes(lines[line]):
            return YamlSyntaxProblem(
                line + 1, "put quotes around a string that contains ${ }: inside [ ] or { }, braces start a mapping"
            )
        if line == start_line and "<scalar>" in problem:
            return YamlSyntaxProblem(line + 1, "a comma is missing between two items")
        opening = {"]": "[", "}": "{"}[match[1]]
        return YamlSyntaxProblem(line + 1, f"{opening} on line {start_line + 1} has no closing {match[1]} up to here")
    if problem == "could not find expected ':'":
        lacks_space = start_line < len(lines) and re.match(r"\s*(?:- +)?[\w.-]+:\S", lines[start_line])
        return YamlSyntaxProblem(
            start_line + 1, f"a key without a {'space after its colon' if lacks_space else 'colon after it'}"
        )
    if problem == "mapping values are not allowed here":
        return YamlSyntaxProblem(line + 1, _explain_extra_colon(lines, line))
    for pattern, message in _EXPLANATIONS:
        if match := re.fullmatch(pattern, problem):
            return YamlSyntaxProblem(line + 1, match.expand(message))
    return YamlSyntaxProblem(line + 1, problem)


def non_string_key_message(key: yaml.Node) -> str:
    """Return the error for a non-string key, such as an unquoted `{{.Node.Hostname}}` parsed as nested mappings."""
    if not isinstance(key, yaml.MappingNode):
        return "a key must be a string"
    return _braces_message(" ".join(str(name.value) for name, _ in key.value))


def describe_lookalike(text: str, name: str) -> str:
    """Return a message about the first look-alike or invisible character in `text`, or an empty string.

    Args:
        name: how the message refers to the text.
    """
    match = _SUSPICIOUS.search(text)
    if match is None:
        return ""
    code = f"U+{ord(match[0]):04X}"
    if match[0] in _INVISIBLE:
        return f"{name} contains an invisible character ({code}): delete it"
    return f"{name} contains a non-ASCII {_LOOKALIKES[match[0]]} ({code}) that YAML does not recognize: retype it"


def outside_quotes(line: str) -> str:
    """Return a YAML line without its quoted strings, comments and prose punctuation."""
    return _FREE_TEXT.sub("", line)


def _braces_message(text: str) -> str:
    """Return the error for an unquoted `{{ }}`: either a Swarm placeholder or another tool's unrendered template."""
    return _UNQUOTED_BRACES if re.search(r"\.(?:Service|Node|Task)\.", text) else _UNRENDERED_TEMPLATE


def _non_yaml_message(line: str) -> str:
    """Return an error if a line is not YAML at all (Markdown fence, merge marker, template), else an empty string."""
    if line.startswith("```"):
        return "this line is a Markdown code fence: remove it"
    if line.startswith(("<<<<<<<", "=======", ">>>>>>>")):
        return "this is a merge conflict marker: keep one of the two versions, and delete the markers"
    if line.strip() == "--":
        return "a document starts with three dashes: use ---, or remove the line"
    if re.match(r"\s*\{\{", line) or "{%" in outside_quotes(line):
        return _UNRENDERED_TEMPLATE
    if match := re.search(r"(?::|^\s*-)\s+(\{\{.*)", line):
        return _braces_message(match[1])
    return ""


def _explain_extra_colon(lines: list[str], line: int) -> str:
    """Explain PyYAML's "mapping values are not allowed here" error."""
    here = lines[line] if line < len(lines) else ""
    if re.search(r":\s.*:(\s|$)", here):
        return f"a second colon: {QUOTE_HINT}"
    before = next((earlier.strip() for earlier in reversed(lines[:line]) if earlier.strip()), "")
    if re.match(r"[\w.-]+:\S", before):
        return f'the previous line has no space after its colon: "{before}"'
    return f"a key is indented below a scalar value: {_INDENT_HINT}"
