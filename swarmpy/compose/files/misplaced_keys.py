"""Detection of `x-swarmpy` and our other extension keys where they are misspelled or at the wrong level. Pure.

Compose allows any `x-*` key anywhere, so such a key is valid, and the settings below it would silently be lost.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from difflib import SequenceMatcher
from typing import Final

from swarmpy.compose.diagnostics import StackDiagnostic
from swarmpy.compose.files.paths import COMMAND_DIRECTORY_KEY, COMMAND_KEY
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.schema import EXTENSION_SETTINGS

EXTENSION: Final = "x-swarmpy"
_PREFIX: Final = "x-"
_ALLOW: Final = "x-allow"
_MIN_SIMILARITY: Final = 0.75
_MIN_WORD_SIMILARITY: Final = 0.8
"""The threshold for keys that are ordinary words, which other tools' keys resemble more easily."""
_NAMED_SECTIONS: Final = ("services", "networks", "volumes", "secrets", "configs")
"""The top-level keys whose own keys are names that the user chooses."""


def find_misplaced_keys(document: YamlNode) -> Iterator[StackDiagnostic]:
    """Yield a warning for each ignored key that was probably meant as one of ours, or an error if it is a near miss
    of `x-swarmpy` with our settings below it, or a misspelled or misplaced `x-allow`.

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
        if name == _ALLOW and service and is_valid_level and not child.defines_anchor:
            fix = f"put it in an entry of `ports`, as in `{{target: 80, published: 8080, {_ALLOW}: [private]}}`"
            yield StackDiagnostic(child.location, f"{service}.{name}", f"would leave the ports unrestricted: {fix}")
            continue
        if not child.defines_anchor and (fix := _near_miss_fix(name, path)):
            is_refused = _ALLOW in _expected_keys(path) and _similarity(name, _ALLOW) >= _MIN_WORD_SIMILARITY
            verb = "would leave the port unrestricted" if is_refused else "is ignored"
            yield StackDiagnostic(child.location, ".".join((*path, name)), f"{verb}: {fix}", is_remark=not is_refused)
            continue
        if not isinstance(child.value, dict | list):
            continue
        if has_names or not name.lower().startswith(_PREFIX) or (name == EXTENSION and is_valid_level):
            yield from _find(child, (*path, name))
        elif child.defines_anchor and not (service and _is_misspelling(name)):
            continue  # a template, which is checked wherever it is used
        elif _is_misspelling(name) or name.lower().startswith(EXTENSION):
            fix = _fix(name, service, is_valid_level=is_valid_level)
            has_settings = isinstance(child.value, dict) and not child.value.keys().isdisjoint(EXTENSION_SETTINGS)
            is_refused = has_settings and _is_misspelling(name)
            verb = "would be ignored, with its settings" if is_refused else "is ignored"
            yield StackDiagnostic(child.location, ".".join((*path, name)), f"{verb}: {fix}", is_remark=not is_refused)
        elif service:  # another tool's key, below which `x-swarmpy` may have slipped
            yield from _find(child, (*path, name))


def _is_misspelling(name: str) -> bool:
    """Return whether an `x-*` key is `x-swarmpy`, give or take a letter or two."""
    return _similarity(name, EXTENSION) >= _MIN_SIMILARITY


def _near_miss_fix(name: str, path: tuple[str, ...]) -> str:
    """Return the fix for an `x-*` key that resembles another of our keys or a setting of `x-swarmpy`; or else ""."""
    keys = _expected_keys(path)
    if not keys or name in keys or not name.lower().startswith(_PREFIX):
        return ""
    similarity, key = max((_similarity(name, key), key) for key in keys)
    if similarity < _MIN_WORD_SIMILARITY:
        return ""
    if key.startswith(_PREFIX):
        return f"spell it {key}"
    return f"write it as `{key}` in {'the' if path else 'a'} service's {EXTENSION}"


def _expected_keys(path: tuple[str, ...]) -> Collection[str]:
    """Return what an `x-*` key at `path` may be meant as. Mappings of names, such as `labels`, have no such keys."""
    match path:
        case ("services", _):
            return (*EXTENSION_SETTINGS, "x-pre_deploy")
        case () | ("services", _, "deploy" | "x-swarmpy"):
            return EXTENSION_SETTINGS
        case ("services", _, item) if item.startswith("ports["):
            return ("x-proxy-protocol", _ALLOW)
        case ("secrets", _):
            return (COMMAND_KEY, COMMAND_DIRECTORY_KEY)
        case _:
            return ()


def _similarity(name: str, key: str) -> float:
    """Return how alike two keys are, from 0 to 1, apart from the prefix, the case, hyphens and underscores."""
    word, expected = (re.sub("[-_]", "", text.lower().removeprefix(_PREFIX)) for text in (name, key))
    return SequenceMatcher(None, word, expected).ratio() if abs(len(word) - len(expected)) <= 2 else 0.0


def _fix(name: str, service: str, *, is_valid_level: bool) -> str:
    steps = [] if name == EXTENSION else [f"spell it {EXTENSION}"]
    if not is_valid_level:
        steps.append(f"put it directly below {'the service' if service else 'a service'}, at the level of `image`")
    return ", and ".join(steps)
