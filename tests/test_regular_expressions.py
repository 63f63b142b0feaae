"""Every regular expression of the product runs in linear time, and none comes from a user.

When a pattern fails here, remove its ambiguity: anchor it (`match` instead of `search`, or a look-behind that rejects
a start in the middle of a run), keep adjacent repeats from matching the same character, or use `str` methods.
"""

from __future__ import annotations

import ast
import importlib
import re

import pytest

from tests.support.backtracking import slow_input
from tests.test_tidy import LIBRARY, relative

METHODS = ("match", "fullmatch", "search", "sub", "subn", "split", "findall", "finditer")

# Patterns that the check rejects or cannot evaluate, by module and source text, and why they are harmless.
EXEMPT = {
    ("swarmpy/compose/files/dotenv.py", "_LINE"): "the end of the line always matches after an unquoted value",
    ("swarmpy/compose/files/yaml_errors.py", "_FREE_TEXT"): "sees at most 500 characters of one line",
    ("swarmpy/compose/files/yaml_errors.py", r"':\\s.*:(\\s|$)'"): "sees at most 500 characters of one line",
    ("swarmpy/compose/files/yaml_errors.py", "pattern"): "constants, matched against a message of PyYAML",
    ("swarmpy/backup/restic/errors.py", "pattern"): "constants, matched against at most 300 characters",
    ("swarmpy/compose/diff/compose_keys.py", "_STEP"): "sees at most 1024 characters",
    ("worker/executor/container/start_errors.py", "pattern"): "constants, each of which starts with a literal",
    (
        "worker/image/commit_config.py",
        "_SEGMENT",
    ): "an unclosed quote matches to the end of the text, so it is scanned once",
}


def uses(path):
    """Yield the source, the pattern (None if it is computed at run time) and the method of each use in a module."""
    source = path.read_text()
    if not re.search(r"^ *import re$", source, re.MULTILINE):
        return
    name = relative(path).removesuffix(".py").replace("/", ".")
    namespace = vars(importlib.import_module(name if name.startswith("swarmpy") else f"swarmpy.{name}"))
    nodes = list(ast.walk(ast.parse(source)))
    names = {node.value: ast.unparse(node.target) for node in nodes if isinstance(node, ast.AnnAssign)}
    attributes = {(getattr(node.value, "id", ""), node.attr) for node in nodes if isinstance(node, ast.Attribute)}
    for node in nodes:
        match node:
            case ast.Call(func=ast.Attribute(value=ast.Name(id="re"), attr=method)) if method in (*METHODS, "compile"):
                label = names.get(node) or ast.unparse(node.args[0])
                methods = [one for one in METHODS if one == method or (label, one) in attributes] or ["search"]
                flags = [one for one in (*node.args, *node.keywords) if "re." in ast.unparse(one)[:9]]
                try:
                    pattern = eval(f"re.compile({', '.join(map(ast.unparse, (node.args[0], *flags)))})", namespace)
                except NameError:
                    pattern = None
                yield from ((label, pattern, one) for one in methods)


def test_no_pattern_takes_super_linear_time():
    problems = {}
    for path in LIBRARY:
        for label, pattern, method in uses(path):
            if pattern is None:
                problems[relative(path), label] = (
                    "is computed at run time; use swarmpy.model.spec.pattern for user input"
                )
            elif (text := slow_input(pattern, method)) is not None:
                problems[relative(path), label] = f"{method}() is super-linear on texts like {text!r}"
    report = [f"{key}: {problem}" for key, problem in problems.items() if key not in EXEMPT]
    assert not report, "\n".join(report)


@pytest.mark.parametrize(
    ("pattern", "method"),
    [
        (r"\{\{\s*(.*?)\s*\}\}", "match"),
        (r"\{\{(.*?)\}\}", "sub"),
        (r"(a+)+$", "match"),
        (r"(?:a|ab|b)*c", "fullmatch"),
        (r"a(?:[-_]*[a-z]+)*", "fullmatch"),
        (r"\d+s", "findall"),
        (r"\s+$", "search"),
        (r"\d+(?=px)", "search"),
        (r"\$(?:\{[^}]*\})?", "sub"),
    ],
)
def test_ambiguous_patterns_are_detected(pattern, method):
    assert slow_input(re.compile(pattern), method) is not None


@pytest.mark.parametrize(
    ("pattern", "method"),
    [
        (r"\d+s", "match"),
        (r"\d+", "findall"),
        (r"(?<!\d)\d+s", "findall"),
        (r"^\s+x", "search"),
        (r"\s*+.*x", "fullmatch"),
        (r'"(?:[^"\\]|\\.)*"', "match"),
        (r"[a-z](?:[-a-z]*[a-z])?", "fullmatch"),
    ],
)
def test_linear_patterns_are_accepted(pattern, method):
    assert slow_input(re.compile(pattern), method) is None
