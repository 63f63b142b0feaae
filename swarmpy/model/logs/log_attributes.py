"""Container metadata that log drivers attach to lines: the tag, selected labels and environment variables."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.model.spec.pattern import parse_pattern
from swarmpy.util.template import TemplateStepBudget, parse
from swarmpy.util.template.optional_fields import FreeFormMapping
from swarmpy.util.template.values import FUNCTIONS, Function, Value

_TEXT_FIELDS: Final = (
    *("ID", "FullID", "Name", "ImageID", "ImageFullID", "ImageName", "DaemonName", "Hostname", "Command"),
    *("ContainerID", "ContainerName", "ContainerImageID", "ContainerImageName", "ContainerEntrypoint"),
)
_EMPTY_FIELDS: Final[Mapping[str, Value]] = {
    **dict.fromkeys(_TEXT_FIELDS, ""),
    "ContainerCreated": "1970-01-01T00:00:00Z",
    "ContainerArgs": (),
    "ContainerEnv": (),
    "ContainerLabels": FreeFormMapping(),
    "Config": FreeFormMapping(),
}
"""The fields that Docker offers in a tag template, with empty values."""
SELECTOR_OPTIONS: Final = frozenset({"labels", "labels-regex", "env", "env-regex"})
"""The log options that select labels and environment variables."""
MAX_TAG_CHARACTERS: Final = 4096
_MAX_TAG_STEPS: Final = 5000


def render_tag(template: str, fields: Mapping[str, Value], functions: Mapping[str, Function] = FUNCTIONS) -> str:
    """Render a tag, which is a Go template. Fields that are not given are empty.

    Raises:
        ValueError: the template is too long, or cannot be parsed or rendered.
    """
    if len(template) > MAX_TAG_CHARACTERS:
        raise ValueError(f"has {len(template)} characters: the maximum is {MAX_TAG_CHARACTERS}")
    try:
        parsed = parse(template, functions, with_escapes=False)
        return parsed.render({**_EMPTY_FIELDS, **fields}, steps=TemplateStepBudget(_MAX_TAG_STEPS))[:MAX_TAG_CHARACTERS]
    except SwarmError as error:
        raise ValueError(f"has an invalid template: {error.message}") from error


def check_tag(template: str) -> None:
    """Raise ValueError for a tag that is invalid for every container."""
    render_tag(template, {}, {**FUNCTIONS, "index": _any_element, "slice": _any_slice})


def _any_element(*_arguments: Value) -> str:
    """Stand in for `index`: whether an index is in range depends on the container."""
    return ""


def _any_slice(value: Value, *_bounds: Value) -> Value:
    return value


def select_attributes(
    options: Mapping[str, str], labels: Mapping[str, str], variables: Mapping[str, str]
) -> dict[str, str]:
    """Return the labels and environment variables selected by `labels`, `labels-regex`, `env` and `env-regex`.

    Raises:
        ValueError: a regular expression is invalid.
    """
    return _select(options, "labels", labels) | _select(options, "env", variables)


def _select(options: Mapping[str, str], name: str, pairs: Mapping[str, str]) -> dict[str, str]:
    names = options.get(name, "").split(",")
    chosen = {key: pairs[key] for key in names if key in pairs}
    if text := options.get(f"{name}-regex"):
        pattern = parse_pattern(text)
        chosen |= {key: value for key, value in pairs.items() if pattern.is_in(key)}
    return chosen
