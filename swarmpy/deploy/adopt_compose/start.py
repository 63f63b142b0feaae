"""The start of `stack deploy --adopt`: which project it takes over, and at which step it resumes. Pure."""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from swarmpy.compose.warning_format import join_words
from swarmpy.errors import SwarmError, not_found, precondition
from swarmpy.model.deploys import adoption as model

if TYPE_CHECKING:
    from swarmpy.model.cluster.node import Node


class FirstStep(enum.Enum):
    COPY = enum.auto()
    DEPLOY = enum.auto()  # an earlier command has copied the data, and tasks may have written to it since
    DONE = enum.auto()


def choose_start(
    stack: str, stored: model.Adoption | None, survey: model.Survey, *, has_services: bool, has_succeeded: bool
) -> FirstStep:
    """Return the step at which `--adopt` starts. `survey` says which of the `stored` adoption's volumes still exist.

    Raises:
        SwarmError: FAILED_PRECONDITION, if the stack cannot be adopted in its present state.
    """
    is_copied = stored is not None and bool(stored.copied_at)
    if has_services and not is_copied:
        raise precondition(
            f"stack {stack} is already deployed: deploy it without --adopt, or remove it and its data first, with "
            f"`swarmpy stack rm --volumes {stack}`"
        )
    if has_services:
        if stored is not None and survey.runs(stored):
            raise _diverged(stored)
        return FirstStep.DONE if has_succeeded else FirstStep.DEPLOY
    if stored is None or not is_copied or survey.present.isdisjoint(stored.volumes):
        return FirstStep.COPY
    if missing := sorted(set(stored.volumes) - survey.present):
        raise precondition(
            f"the adopted volume {missing[0]} is gone, but the other adopted volumes remain: restore the missing "
            f"volume, or {_start_over(stored)}"
        )
    return FirstStep.DEPLOY


def check_still_stopped(stored: model.Adoption, project: model.ComposeProject) -> None:
    """Raise FAILED_PRECONDITION if the Compose project has run since its data was copied, so the copies may differ."""
    if any(container.is_running or container.started_at > stored.copied_at for container in project.containers):
        raise _diverged(stored)


def check_same_project(stored: model.Adoption, project: str, node_id: str) -> None:
    """Raise FAILED_PRECONDITION if `project` or `node_id` is given, and differs from that of the stored adoption."""
    if project not in ("", stored.project) or node_id not in ("", stored.node_id):
        raise precondition(
            f"stack {stored.id} has the data of another project or node: choose another name for the stack, or "
            f"{_start_over(stored)}"
        )


def _diverged(stored: model.Adoption) -> SwarmError:
    return precondition(
        f"the Compose project {stored.project} has run since its data was copied, so both copies may have new "
        f"writes: to keep the swarm's copy, stop the project and deploy without --adopt; or {_start_over(stored)}"
    )


def _start_over(stored: model.Adoption) -> str:
    return (
        f"delete the swarm's copies with `swarmpy stack rm --volumes {stored.id}`, and any copies of external volumes "
        "with `swarmpy volume rm`, and adopt Docker's data again"
    )


def choose_project(
    survey: model.Survey, nodes: Mapping[str, Node], names: Sequence[str], node_id: str
) -> tuple[str, Node]:
    """Return the first of the named projects that exists, and its node. A non-empty `node_id` limits the search."""
    searched = {key for key in nodes if node_id in ("", key)}
    surveyed = {key: node_survey.projects for key, node_survey in survey.nodes.items() if key in searched}
    for key, cause in survey.failed.items():
        if key in searched:
            raise precondition(
                f"cannot look for the project on node {nodes[key].name}: {cause}; try again, or name another "
                "node with --from-node"
            )
    for name in names:
        having = [nodes[key] for key, projects in surveyed.items() if name in projects]
        having.sort(key=lambda node: node.name)
        if len(having) > 1:
            states = [
                f"{node.name} ({'running' if surveyed[node.id][name].is_running else 'stopped'})" for node in having
            ]
            raise precondition(
                f"the Compose project {name} is on {join_words(states)}: choose one node with --from-node NODE"
            )
        if having:
            return name, having[0]
    others = sorted({name for projects in surveyed.values() for name in projects})
    fix = f"name one of {', '.join(others)} with --from-project NAME"
    if not others:
        fix = "check that the project's server has joined the swarm, runs this release, and runs Docker as root"
    where = f"node {nodes[node_id].name} has no" if node_id else "no node has a"
    raise not_found(
        f"{where} Compose project {names[0]}: {fix}; if the project is down, run `docker compose create` on its server"
    )
