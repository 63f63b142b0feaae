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
    """An action's result that keeps the dialog open and shows a rendered template in it, such as a preview."""

    template: str
    values: Mapping[str, Any]


Action = Callable[[Client, str, Form], Awaitable[list[str] | Panel]]
"""A function that performs an action, given a client, the id of the target object and the submitted form.

It returns either a `Panel` or a list of strings. The first string is the message to show, and the rest are warnings.
"""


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
