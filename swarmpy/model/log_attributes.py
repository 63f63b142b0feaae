"""What log drivers tell of a container with its lines: a tag, and the labels and variables that were chosen. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from swarmpy.model.pattern import parse_pattern
from swarmpy.template.scan import substitute

TAG_FIELDS: Final = ("ID", "FullID", "Name", "ImageID", "ImageFullID", "ImageName", "DaemonName")
"""Docker's fields of a tag's template."""
CHOOSING: Final = frozenset({"labels", "labels-regex", "env", "env-regex"})
"""The options that choose what is told."""
MAX_TAG_CHARACTERS: Final = 4096
_LABEL: Final = re.compile(r"""index\s+\.ContainerLabels\s+["`]([^"`]*)["`]""")


def fill_tag(template: str, fields: Mapping[str, str], labels: Mapping[str, str]) -> str:
    """Return a tag with its placeholders filled in; a label that is not set becomes empty.

    Args:
        fields: by the names of TAG_FIELDS.

    Raises:
        ValueError: there is a placeholder that is not known, or the template is too long.
    """
    if len(template) > MAX_TAG_CHARACTERS:
        raise ValueError(f"has {len(template)} characters: give at most {MAX_TAG_CHARACTERS}")

    def value(placeholder: str) -> str:
        key = placeholder[2:-2].removeprefix("-").removesuffix("-").strip()
        name = key.removeprefix(".")
        if name != key and name in TAG_FIELDS:
            return fields.get(name, "")
        if indexed := _LABEL.fullmatch(key):
            return labels.get(indexed[1], "")
        known = ", ".join(f"{{{{.{name}}}}}" for name in TAG_FIELDS)
        label = '{{index .ContainerLabels "NAME"}}'
        raise ValueError(f"has {placeholder}, which is not known: there are {known} and {label}")

    return substitute(template, value)[:MAX_TAG_CHARACTERS]


def chosen_attributes(
    options: Mapping[str, str], labels: Mapping[str, str], variables: Mapping[str, str]
) -> dict[str, str]:
    """Return the labels and variables that `labels`, `labels-regex`, `env` and `env-regex` choose.

    Raises:
        ValueError: a pattern cannot be read.
    """
    return _chosen(options, "labels", labels) | _chosen(options, "env", variables)


def _chosen(options: Mapping[str, str], name: str, pairs: Mapping[str, str]) -> dict[str, str]:
    names = options.get(name, "").split(",")
    chosen = {key: pairs[key] for key in names if key in pairs}
    if text := options.get(f"{name}-regex"):
        pattern = parse_pattern(text)
        chosen |= {key: value for key, value in pairs.items() if pattern.is_in(key)}
    return chosen
