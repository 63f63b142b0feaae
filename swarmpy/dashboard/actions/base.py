"""The input and output of an action."""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, TypeVar

from swarmpy.client import Client
from swarmpy.errors import invalid

E = TypeVar("E", bound=enum.StrEnum)

Form = Mapping[str, str]


class Panel(NamedTuple):
    """A template that the dialog shows instead of closing, such as a preview."""

    template: str
    values: Mapping[str, Any]


Action = Callable[[Client, str, Form], Awaitable[list[str] | Panel]]
"""An action on the object with the given id. It returns a `Panel`, or a message to show followed by any warnings."""


def text_of(form: Form, name: str) -> str:
    return form.get(name, "").strip()


def choice_of(form: Form, name: str, choices: type[E]) -> E:
    try:
        return choices(text_of(form, name))
    except ValueError:
        raise invalid(f"the {name} must be one of {', '.join(choices)}") from None


def words_of(form: Form, name: str) -> list[str]:
    """Return the items of a field that are separated by commas or spaces."""
    return form.get(name, "").replace(",", " ").split()
