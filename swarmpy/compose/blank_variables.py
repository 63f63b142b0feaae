"""Blank environment variables that an earlier deploy has filled from the deployer's shell. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarmpy.compose.diagnostics import StackDiagnostic
from swarmpy.compose.order import StackService
from swarmpy.compose.refusals import locate
from swarmpy.errors import Problem
from swarmpy.model.workload.service import Service


def refuse_filled_variables(desired: Iterable[StackService], existing: Iterable[Service]) -> Iterator[StackDiagnostic]:
    """Yield an error for each blank variable whose deployed value equals the shell's.

    `docker stack deploy` fills such a variable. Either the service needs the value, or it was never meant to get it,
    and only the user knows which.
    """
    deployed = {service.name: set(service.spec.task.container.env) for service in existing}
    for service in desired:
        for name, value in service.blank_in_shell.items():
            if f"{name}={value}" in deployed.get(service.spec.name, ()):
                message = (
                    f"{name} is blank in the files, but is deployed with the value that it has in your shell: write "
                    f"`{name}` without `=` or a value to keep passing that, or run `unset {name}` to leave it blank"
                )
                yield from locate(service, [Problem("task.container.env", message)])
