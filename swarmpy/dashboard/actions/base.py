"""The input and output of an action."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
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


def review_digest(*shown: object) -> str:
    """Return the digest of a preview. The panel puts it in the form's field `reviewed`."""
    return hashlib.sha256(repr(shown).encode()).hexdigest()


def ask_first(form: Form, warnings: Sequence[str], submit: str) -> Panel | None:
    """Return a panel with an action's warnings, or None if the action may proceed.

    It may if there are no warnings, or the user has seen these same ones. A dialog that shows them as soon as it opens
    sends the field `preview`, with which the action never proceeds.
    """
    digest = review_digest(*warnings)
    if "preview" not in form and (not warnings or form.get("reviewed") == digest):
        return None
    return Panel("panels/warnings.html", {"warnings": warnings, "digest": digest, "submit": submit})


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
