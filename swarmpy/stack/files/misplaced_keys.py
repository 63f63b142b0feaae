"""Detection of an `x-swarmpy` key that is misspelled or at the wrong level. Pure.

Compose allows any `x-*` key anywhere, so such a key is valid, and the settings below it would silently be lost.
"""

from __future__ import annotations

from collections.abc import Iterator
from difflib import SequenceMatcher
from typing import Final

from swarmpy.stack.diagnostics import StackDiagnostic
from swarmpy.stack.files.tree import YamlNode

EXTENSION: Final = "x-swarmpy"
_PREFIX: Final = "x-"
_MIN_SIMILARITY: Final = 0.75
_NAMED_SECTIONS: Final = ("services", "networks", "volumes", "secrets", "configs")
"""The top-level keys whose own keys are names that the user chooses."""


def find_misplaced_keys(document: YamlNode) -> Iterator[StackDiagnostic]:
    """Yield a warning for each ignored key that was probably meant as `x-swarmpy`.

    `document` must come straight from the parser, since later steps forget its anchors.
    """
    return _find(document, ())


def _find(node: YamlNode, path: tuple[str, ...]) -> Iterator[StackDiagnostic]:
    if isinstance(node.value, list):
        for number, item in enumerate(node.value):
            yield from _find(item, (*path[:-1], f"{path[-1]}[{number}]"))
    if not isinstance(node.value, dict):
        return
    has_names = len(path) == 1 and path[0] in _NAMED_SECTIONS
    service = ".".join(path[:2]) if len(path) >= 2 and path[0] == "services" else ""
    is_valid_level = not path or ".".join(path) == service
    for name, child in node.value.items():
        if not isinstance(child.value, dict | list):
            continue
        if has_names or not name.lower().startswith(_PREFIX) or (name == EXTENSION and is_valid_level):
            yield from _find(child, (*path, name))
        elif child.defines_anchor and not (service and _is_misspelling(name)):
            continue  # a template, which is checked wherever it is used
        elif _is_misspelling(name) or name.lower().startswith(EXTENSION):
            fix = _fix(name, service, is_valid_level=is_valid_level)
            yield StackDiagnostic(child.location, ".".join((*path, name)), f"is ignored: {fix}", is_remark=True)
        elif service:  # another tool's key, below which `x-swarmpy` may have slipped
            yield from _find(child, (*path, name))


def _is_misspelling(name: str) -> bool:
    """Return whether an `x-*` key is `x-swarmpy`, give or take a letter or two."""
    word, expected = name.lower().removeprefix(_PREFIX), EXTENSION.removeprefix(_PREFIX)
    return abs(len(word) - len(expected)) <= 2 and SequenceMatcher(None, word, expected).ratio() >= _MIN_SIMILARITY


def _fix(name: str, service: str, *, is_valid_level: bool) -> str:
    steps = [] if name == EXTENSION else [f"spell it {EXTENSION}"]
    if not is_valid_level:
        steps.append(f"put it directly below {'the service' if service else 'a service'}, at the level of `image`")
    return ", and ".join(steps)
