"""Expansion of placeholders such as `{{.Task.Slot}}`, and of Go templates, in service specs.

Managers use it for validation; workers use it to fill in each task's values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import Platform
from swarmpy.model.workload.hook import owner_name
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.util.template import TemplateStepBudget, TooManyStepsError, parse
from swarmpy.util.template.optional_fields import FreeFormMapping
from swarmpy.util.template.scan import substitute
from swarmpy.util.template.values import FUNCTIONS, format_value, join

NAMES: Final = (
    ".Service.ID",
    ".Service.Name",
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Platform.OS",
    ".Node.Platform.Architecture",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
)
_LABEL: Final = re.compile(r'\.Service\.Labels\.(\S+)|index\s+\.Service\.Labels\s+"([^"]*)"')
_CALL: Final = re.compile(r'(\w+)\s+"([^"]*)"')

_GO_FUNCTION_NAMES: Final = (
    "and",
    "ge",
    "gt",
    "index",
    "le",
    "len",
    "lt",
    "not",
    "or",
    "print",
    "printf",
    "println",
    "slice",
)
_FUNCTIONS: Final[Mapping[str, Callable[..., Any]]] = {
    **{name: FUNCTIONS[name] for name in _GO_FUNCTION_NAMES},
    "eq": lambda value, *others: format_value(value) in map(format_value, others),
    "ne": lambda value, other: format_value(value) != format_value(other),
    "join": lambda by, *texts: join(texts, by),
}
"""Go's template functions and Docker's `join`. `eq` and `ne` compare as text, so a slot can equal a number."""

Functions = Mapping[str, Callable[[str], str]]
NO_FUNCTIONS: Final[Functions] = MappingProxyType({})

MAX_STEPS: Final = 200_000
"""The default limit on the evaluation steps of one template, which suffices for a config of the maximum size."""

HOSTNAME_STEPS: Final = 1000
"""The limit on the evaluation steps of a host name's template. It is low because managers expand it for every task."""

_STEPS_PER_TEMPLATE: Final = 10
_PARSED_CHARACTERS_PER_STEP: Final = 10


class UnknownPlaceholderError(SwarmError):
    """A text has a placeholder, `name`, that is not among the `known` ones, and is not a valid Go template either."""

    def __init__(self, name: str, known: tuple[str, ...]) -> None:
        super().__init__(Code.INVALID_ARGUMENT, f"unknown placeholder {name}: use one of {', '.join(known)}")
        self.name, self.known = name, known


class _Labels(FreeFormMapping):
    """Service labels for templates; a missing label reads as an empty string."""

    def __contains__(self, name: object) -> bool:
        return True

    def __missing__(self, name: str) -> str:
        return ""


def placeholder_values(
    *,
    service_id: str,
    service_name: str,
    node_id: str,
    hostname: str,
    platform: Platform,
    task_id: str,
    task_name: str,
    slot_id: SlotId,
) -> dict[str, str]:
    """Return a task's value for each placeholder in `NAMES`.

    The job of a before-update command gets the name of the service that it belongs to, so that volume names with
    placeholders expand to that service's volumes.
    """
    service = (service_id, owner_name(service_name))
    node = (node_id, hostname, platform.os, platform.arch)
    return dict(zip(NAMES, (*service, *node, task_id, task_name, str(slot_id)), strict=True))


def expand(
    text: str,
    fields: Mapping[str, str],
    labels: Mapping[str, str],
    functions: Functions = NO_FUNCTIONS,
    steps: TemplateStepBudget | None = None,
) -> str:
    """Return `text` with its placeholders, such as `{{.Task.Slot}}`, replaced.

    If the text uses other template syntax, it is rendered as a full Go template.

    Args:
        fields: the values of `NAMES`.
        labels: the service's labels; one that is not set expands to nothing.
        functions: the functions that `{{ name "argument" }}` may call, in addition to Go's.
        steps: the budget to charge; `MAX_STEPS` by default.

    Raises:
        UnknownPlaceholderError, TooManyStepsError.
    """
    if "{{" not in text:
        return text
    budget = steps or TemplateStepBudget(MAX_STEPS)

    def value(placeholder: str) -> str:
        budget.spend()
        key = placeholder[2:-2].strip()
        if key in fields:
            return budget.spend_on_text(fields[key])
        if label := _LABEL.fullmatch(key):
            return budget.spend_on_text(labels.get(label[1] or label[2], ""))
        if (call := _CALL.fullmatch(key)) and call[1] in functions:
            return budget.spend_on_text(functions[call[1]](call[2]))
        known = (*fields, ".Service.Labels.NAME", *(f'{name} "NAME"' for name in functions))
        raise UnknownPlaceholderError(placeholder, known)

    try:
        return substitute(text, value)
    except UnknownPlaceholderError as unknown:
        try:
            return _render(text, fields, labels, functions, budget)
        except TooManyStepsError:
            raise
        except SwarmError as error:
            raise unknown from error


def _render(
    text: str, fields: Mapping[str, str], labels: Mapping[str, str], functions: Functions, steps: TemplateStepBudget
) -> str:
    steps.spend(_STEPS_PER_TEMPLATE + (len(text) + len(labels)) // _PARSED_CHARACTERS_PER_STEP)
    data: dict[str, Any] = {}
    for name, value in fields.items():
        *parents, last = name.removeprefix(".").split(".")
        parent = data
        for step in parents:
            parent = parent.setdefault(step, {})
        parent[last] = value
    data.setdefault("Service", {})["Labels"] = _Labels(labels)
    return parse(text, {**_FUNCTIONS, **functions}, with_escapes=False).render(data, steps=steps)
