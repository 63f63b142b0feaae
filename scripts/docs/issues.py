"""Renders the list of issues from `Condition`, the delays of alerts, and the nodes' background activities."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Final

from scripts.docs.markdown import page, prose, section_entries, table
from swarmpy.manager.alerts.policy import ALERT_AFTER_S
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.cluster.activities import Activity
from swarmpy.util.units import human_duration

_INTRODUCTION: Final = """# Issues

`swarmpy alert issues` lists the swarm's current issues, each with its cause and its fix. An issue causes an
[alert](alerts.md) once it has lasted for the time in the last column."""
_BACKGROUND_WORK: Final = """## Background work

The `key` of a `background_work_failed` issue ends with the name of the work."""


def render() -> str:
    activities = (
        (f"`{activity.key}`", activity.label, activity.effect, _delay(activity.after_s)) for activity in Activity
    )
    return page(
        (
            _INTRODUCTION,
            table(("Condition", "Meaning", "Alert"), _conditions()),
            _BACKGROUND_WORK,
            table(("Name", "The node cannot", "Effect", "Reported"), activities),
        )
    )


def _conditions() -> Iterator[tuple[str, str, str]]:
    """Yield a row for each condition. Raises KeyError if the docstring of `Condition` leaves one out."""
    attributes = inspect.cleandoc(Condition.__doc__ or "").partition("Attributes:\n")[2]
    meanings = dict(entry.split(": ", 1) for entry in section_entries(attributes))
    for condition in sorted(Condition):
        alert = _delay(ALERT_AFTER_S[condition]) if condition in ALERT_AFTER_S else "never"
        yield f"`{condition}`", prose(meanings[condition.name]).removesuffix("."), alert


def _delay(after_s: float) -> str:
    return f"after {human_duration(after_s).lower()}" if after_s else "at once"
