"""The programs that a check's command needs, and the command that looks for them in the task. Pure.

A check's exit code and output do not show that its program is missing: `|| exit 1` hides the code, `2>/dev/null` hides
the message, and a working check may print "not found". So the command line is split into alternatives, any of which
could make the check pass. The check cannot run if each alternative lacks a program:

    curl -f localhost || exit 1                 curl
    curl -s localhost | grep -q ok              curl and grep
    curl -f localhost || wget -O- localhost     curl; or else wget

A line with syntax that is not understood here needs only its shell, and so counts as an ordinary check.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Container, Sequence
from itertools import dropwhile
from typing import Final

_MAX_LINE_LENGTH: Final = 4096
_MAX_WORDS: Final = 100
_TOKEN: Final = re.compile(
    r"""[ \t]+|(?P<redirect>\d?[<>][>&]?|&>)|(?P<operator>\|\||&&|[;&|)\n]|\((?![()]))"""
    r"""|(?P<word>(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|[^\s'"\\;&|()<>`#])+)""",
    re.DOTALL,
)
_QUOTED_SUBSTITUTION: Final = re.compile(r'(?:\w+=)?"\$\(([\w./+-]*)')
_ASSIGNMENT: Final = re.compile(r"\w+=")
_NAME: Final = re.compile(r"[\w./][\w./+-]{0,254}")
_SHELLS: Final = ("sh", "ash", "bash", "dash")
_PREFIXES: Final = ("if", "then", "elif", "else", "fi", "!", "{", "}", "exec", "env")
_UNSUPPORTED: Final = (".", "source", "eval", "case", "for", "while", "until", "function", "[[")
_NEUTRAL: Final = (
    *("cd", "command", "export", "set", "sleep", "test", "["),
    *("echo", "exit", "false", "kill", "printf", "true", ":"),
)
"""Commands that only prepare a check or report its result."""
_LOOKUP: Final = (
    'for name; do path=$(command -v "$name") && case $path in */*) test -x "$path";; esac || echo "$name"; done'
)


def find_alternatives(argv: Sequence[str]) -> list[list[str]]:
    """Return the programs of each alternative of a command, apart from `argv[0]`."""
    if _is_shell_command(argv):
        return _parse_line(argv[2])
    wrapped = _programs(argv[:_MAX_WORDS])[1:]
    return [wrapped] if wrapped else []


def lookup_command(argv: Sequence[str], alternatives: Sequence[Sequence[str]]) -> tuple[str, ...]:
    """Return a command that prints the missing programs, one per line; () if there is none to look for.

    The check's own shell does the search, since only it knows its built-in commands.
    """
    names = dict.fromkeys(name for programs in alternatives for name in programs if _NAME.fullmatch(name))
    return (argv[0] if _is_shell_command(argv) else "/bin/sh", "-c", _LOOKUP, "sh", *names) if names else ()


def blocking_program(alternatives: Sequence[Sequence[str]], missing: Container[str]) -> str:
    """Return the first missing program if every alternative lacks one; otherwise an empty string."""
    lacking = [next((name for name in programs if name in missing), "") for programs in alternatives]
    return lacking[0] if lacking and all(lacking) else ""


def _is_shell_command(words: Sequence[str]) -> bool:
    return len(words) > 2 and posixpath.basename(words[0]) in _SHELLS and words[1] in ("-c", "-ec")


def _parse_line(line: str) -> list[list[str]]:
    is_supported = len(line) <= _MAX_LINE_LENGTH and "PATH=" not in line and "<<" not in line
    alternatives = [list(map(_without_prefixes, commands)) for commands in (_split(line) if is_supported else ())]
    first_words = {words[0] for commands in alternatives for words in commands if words}
    if not first_words.isdisjoint(_UNSUPPORTED):
        return []
    found = ([name for words in commands for name in _programs(words)] for commands in alternatives)
    # After `cd`, a relative path names another file than the lookup would find.
    return [["" if "cd" in first_words and name.find("/") > 0 else name for name in names] for names in found if names]


def _split(line: str) -> list[list[list[str]]]:
    """Return the words of each command of each alternative; [] if the line has unsupported syntax."""
    alternatives: list[list[list[str]]] = [[[]]]
    position, is_file_name = 0, False
    while position < len(line):
        if (token := _TOKEN.match(line, position)) is None:
            return []
        position, commands, word = token.end(), alternatives[-1], token["word"]
        if word and not is_file_name:
            if substitution := _QUOTED_SUBSTITUTION.match(word):
                if word.count("(") != word.count(")"):  # nested quotes have ended the word early
                    return []
                commands.insert(-1, [substitution[1]])
            commands[-1] += shlex.split(word)
        elif token["operator"] in ("||", ";", "&", "\n"):
            alternatives.append([[]])
        elif token["operator"]:
            commands.append([":"] if token["operator"] == ")" else [])  # the words after `$(...)` are arguments
        is_file_name = bool(token["redirect"]) or (is_file_name and not token.lastgroup)
    return alternatives


def _without_prefixes(words: Sequence[str]) -> list[str]:
    return list(dropwhile(lambda word: word in _PREFIXES or _ASSIGNMENT.match(word), words))


def _programs(words: Sequence[str]) -> list[str]:
    """Return the program of a simple command, followed by those that it certainly starts."""
    if not words or words[0] in _NEUTRAL:
        return []
    if words[0] == "timeout" and words[2:] and words[1][:1].isdecimal():
        return [words[0], *_programs(words[2:])]
    inner = _parse_line(words[2]) if _is_shell_command(words) else []
    return [words[0], *(inner[0] if len(inner) == 1 else ())]
