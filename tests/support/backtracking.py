"""Static detection of regular expressions that take super-linear time in a backtracking engine such as `re`.

Such an engine tries, one by one, every path through the pattern that fits the text. Its time is linear if the number
of paths that fit any prefix is bounded. `slow_input` searches for a text on which that number keeps growing.
"""

from __future__ import annotations

import heapq
import re
import string
from collections import Counter
from dataclasses import dataclass, field

MAX_PATHS = 24
ALPHABET = string.printable + "\0\x07\x1bé\xa0"
_ATOM = re.compile(r"\\x..|\\u....|\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\(\?P=\w+\)|.", re.DOTALL)
_OPENING = re.compile(r"\((?:\?(?:P<\w+>|<?[=!]|[:>]))?")
_REPEAT = re.compile(r"(?:([*+?])|\{(\d*)(,?)(\d*)\})([?+]?)")
_ANCHORS = ("^", "$", r"\A", r"\Z", r"\b", r"\B")


@dataclass(eq=False)
class State:
    """A state of the automaton: it consumes a character, or checks a condition, or only branches.

    A state with `may_fail` stands for a condition that is not modelled: paths pass it, but do not count as matches.
    """

    following: list[State] = field(default_factory=list)
    consumes: re.Pattern | None = None
    condition: re.Pattern | None = None
    may_fail: bool = False


ACCEPT = State()


class _Parser:
    """Compiles a pattern to a builder: a function from the state after a fragment to the fragment's first state."""

    def __init__(self, pattern):
        source = pattern.pattern if isinstance(pattern.pattern, str) else pattern.pattern.decode("latin-1")
        if pattern.flags & re.VERBOSE:
            source = re.sub(r"(\\.|\[\^?\]?(?:\\.|[^\]\\])*\])|\s+|#.*", lambda found: found[1] or "", source)
        self.source, self.flags, self.at = source, pattern.flags & ~re.VERBOSE, 0
        self.atoms = set()

    def choice(self):
        branches = [[]]
        while self.at < len(self.source) and self.source[self.at] != ")":
            if self.source[self.at] == "|":
                self.at += 1
                branches.append([])
            else:
                start = self.at
                branches[-1].append(self._repeated(self._item(), self.source[start : self.at]))
        return lambda after: State([_chain(branch, after) for branch in branches])

    def _compile(self, source):
        self.atoms.add(compiled := re.compile(source, self.flags))
        return compiled

    def _item(self):
        start = self.at
        atom = _ATOM.match(self.source, start)[0]
        if atom == "(":
            opening = _OPENING.match(self.source, start)[0]
            self.at += len(opening)
            inner = self.choice()
            self.at += 1
            if opening[-1] not in "=!":
                return inner
            if _ATOM.fullmatch(self.source[start + len(opening) : self.at - 1]):
                condition = self._compile(self.source[start : self.at])
                return lambda after: State([after], condition=condition)
            return lambda after: State([after] if "<" in opening else [inner(State()), after], may_fail=True)
        self.at += len(atom)
        if atom in _ANCHORS:
            return lambda after: State([after], condition=re.compile(atom, self.flags))
        is_backreference = atom.startswith("(?P=") or (atom[0] == "\\" and atom[1] in "123456789")
        consumes = self._compile("[\"']" if is_backreference else atom)  # the project refers back to quotes only
        return lambda after: State([after], consumes=consumes)

    def _repeated(self, item, source):
        repeat = _REPEAT.match(self.source, self.at)
        if repeat is None:
            return item
        self.at = repeat.end()
        sign, low, comma, high, kind = repeat.groups()
        required = min(int(low or 0), 2) if sign is None else int(sign == "+")
        is_unbounded = sign in ("*", "+") or (comma and not high)

        def build(after):
            if kind == "+" and is_unbounded and _ATOM.fullmatch(source):  # possessive: it leaves only when it must
                after = State([after], condition=self._compile(f"(?!{source})"))
            if is_unbounded:
                loop = State()
                loop.following = [item(loop), after]
                after = loop
            elif sign or comma:
                after = State([item(after), after])
            return _chain([item] * required, after)

        return build


def _chain(items, after):
    for item in reversed(items):
        after = item(after)
    return after


def _closure(state, previous, character, *, certain=False, seen=frozenset()):
    """Yield, once per path, the consuming or accepting states that `state` reaches between two characters."""
    if state.consumes is not None or state is ACCEPT:
        yield state
    elif state in seen or (certain and state.may_fail):
        return
    elif state.condition is None or state.condition.match(previous + character + " ", len(previous)):
        for following in state.following:
            yield from _closure(following, previous, character, certain=certain, seen=seen | {state})


def slow_input(pattern: re.Pattern, method: str) -> str | None:
    """Return the start of a text on which `method` of `pattern` takes super-linear time, or None if there is none."""
    parser = _Parser(pattern)
    start = parser.choice()(ACCEPT)
    behaviours = {
        (c == "\n", c.isalnum(), *(bool(atom.match(c + c, 1)) for atom in parser.atoms)): c
        for c in reversed(ALPHABET + parser.source)
    }
    alphabet = sorted(behaviours.values())
    transitions = {}

    def advance(state, previous, character):
        """Return the states after `character`, and whether a path in `state` is sure to end in a match."""
        key = (state, previous, character)
        if key not in transitions:
            reached = _closure(state, previous, character)
            after = [one.following[0] for one in reached if one.consumes and one.consumes.match(character)]
            matches = method != "fullmatch" and ACCEPT in _closure(state, previous, character, certain=True)
            transitions[key] = after, matches
        return transitions[key]

    queue, seen = [(-1, 0, "", Counter([start]))], set()
    while queue:
        negative_count, _, text, paths = heapq.heappop(queue)
        if -negative_count > MAX_PATHS:
            return text
        for character in alphabet:
            following = Counter([] if method in ("match", "fullmatch") else [start])
            for state, count in paths.items():
                after, matches = advance(state, text[-1:], character)
                for one in after:
                    following[one] += 1 if matches else count  # the first path that matches ends the search
            if (key := (character, frozenset(following.items()))) not in seen:
                seen.add(key)
                heapq.heappush(queue, (-following.total(), len(seen), text + character, following))
    return None
