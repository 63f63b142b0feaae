"""User-friendly messages for YAML syntax errors, replacing PyYAML's token-level ones."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

import yaml

from swarmpy.stack.files.look_alikes import look_alike, outside_quotes

_BRACES: Final = "a text that begins with {{ needs quotes around it"
_TEMPLATE: Final = "this is a line of a template: deploy what its program, such as Ansible or Helm, makes of the file"

_EXAMINED: Final = 500
"""Maximum characters per line to search for an error's cause, since some patterns take quadratic time."""

_AS_BESIDE: Final = "indent it as the lines that it belongs with"
QUOTES: Final = 'put quotes around a text that has ": " in it'
_SENTENCES: Final = (
    (r"found undefined alias '(.+)'", r"*\1 stands for nothing: name a value before with &\1, or put quotes around it"),
    (r"found character '\\t' .*", "a tab indents this line: indent with spaces"),
    (r"found character '(.+)' that cannot.*", r"a text cannot begin with \1: put quotes around it"),
    (r"expected alphabetic or numeric .*", "* and & stand before names of values: put quotes around a text"),
    (r"found unknown escape character '(.)'", r"\\\1 means nothing between double quotes: use single quotes"),
    (
        r"expected chomping or indentation indicators.*",
        "| and > stand before a text on the lines below: put quotes around one that begins so",
    ),
    (r"sequence entries are not allowed here", "a list begins on a line of its own"),
    (
        r"expected <block end>, but found '<scalar>'",
        "there is more behind a closing quote: put quotes around all of it",
    ),
    (r"expected <block end>, but found '-'", f"an item of a list among keys: {_AS_BESIDE}"),
    (
        r"expected <block end>, but found '\?'",
        f"a key among the items of a list: {_AS_BESIDE}, or begin it with a dash",
    ),
    (
        r"expected <block end>, but found '<block .*",
        f"this line begins in another column than its neighbours: {_AS_BESIDE}",
    ),
)


class YamlSyntaxProblem(NamedTuple):
    """A YAML syntax error: its 1-based line number and an explanation."""

    line: int
    why: str


def misspelt(error: yaml.MarkedYAMLError, text: str) -> YamlSyntaxProblem:
    """Translate a PyYAML error into the offending line number and a helpful explanation."""
    mark = error.problem_mark or error.context_mark
    line = mark.line if mark else 0
    begins = error.context_mark.line if error.context_mark else line
    problem = error.problem or error.context or ""
    lines = [one[:_EXAMINED] for one in text.splitlines()]
    for number in (line, line - 1):
        if not 0 <= number < len(lines):
            continue
        # The previous line may be valid with any text in its value, so check only its key.
        suspect = lines[number] if number == line else lines[number].partition(": ")[0]
        if why := _what_has_no_place(suspect) or look_alike(outside_quotes(suspect), "this line"):
            return YamlSyntaxProblem(number + 1, why)
    if "unexpected end of stream" in problem:
        return YamlSyntaxProblem(begins + 1, "a quote that begins here has no end")
    if match := re.match(r"expected ',' or '([\]}])'", problem):
        if line < len(lines) and "${" in outside_quotes(lines[line]):
            return YamlSyntaxProblem(
                line + 1, "put quotes around a text with ${ } in it: between [ ] or { } braces begin a mapping"
            )
        if line == begins and "<scalar>" in problem:
            return YamlSyntaxProblem(line + 1, "a comma is missing between two items")
        opening = {"]": "[", "}": "{"}[match[1]]
        return YamlSyntaxProblem(line + 1, f"{opening} of line {begins + 1} has no {match[1]} up to here")
    if problem == "could not find expected ':'":
        has_one = begins < len(lines) and re.match(r"\s*(?:- +)?[\w.-]+:\S", lines[begins])
        return YamlSyntaxProblem(
            begins + 1, f"a key without a {'space behind its colon' if has_one else 'colon behind it'}"
        )
    if problem == "mapping values are not allowed here":
        return YamlSyntaxProblem(line + 1, _second_colon(lines, line))
    for pattern, sentence in _SENTENCES:
        if match := re.fullmatch(pattern, problem):
            return YamlSyntaxProblem(line + 1, match.expand(sentence))
    return YamlSyntaxProblem(line + 1, problem)


def odd_key(key: yaml.Node) -> str:
    """Return the error for a non-string key, such as an unquoted `{{.Node.Hostname}}` parsed as nested mappings."""
    if not isinstance(key, yaml.MappingNode):
        return "a key must be text"
    return _braces(" ".join(str(name.value) for name, _ in key.value))


def _braces(text: str) -> str:
    """Return the error for an unquoted `{{ }}`: either a Swarm placeholder or another tool's unrendered template."""
    return _BRACES if re.search(r"\.(?:Service|Node|Task)\.", text) else _TEMPLATE


def _what_has_no_place(line: str) -> str:
    """Return an error if a line is not YAML at all (Markdown fence, merge marker, template), else an empty string."""
    if line.startswith("```"):
        return "this line is a fence of Markdown: leave it out"
    if line.startswith(("<<<<<<<", "=======", ">>>>>>>")):
        return "a merge has left this mark: keep one of the two versions, and delete the marks"
    if line.strip() == "--":
        return "a document begins with three dashes: write ---, or leave them out"
    if re.match(r"\s*\{\{", line) or "{%" in outside_quotes(line):
        return _TEMPLATE
    if match := re.search(r"(?::|^\s*-)\s+(\{\{.*)", line):
        return _braces(match[1])
    return ""


def _second_colon(lines: list[str], line: int) -> str:
    """Explain PyYAML's "mapping values are not allowed here" error."""
    here = lines[line] if line < len(lines) else ""
    if re.search(r":\s.*:(\s|$)", here):
        return f"a second colon: {QUOTES}"
    before = next((one.strip() for one in reversed(lines[:line]) if one.strip()), "")
    if re.match(r"[\w.-]+:\S", before):
        return f'the line before has no space behind its colon: "{before}"'
    return f"a key below a text: {_AS_BESIDE}"
