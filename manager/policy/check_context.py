"""The context that a node gets for a task's checks; `worker/health/check_runner.py` uses it. Pure."""

from __future__ import annotations

import re
from typing import Final

from swarmpy.manager.policy.probation import route_request
from swarmpy.manager.policy.update_policy import is_trying_new_version
from swarmpy.model.workload.check_context import CheckContext
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

_MAX_ORIGINS: Final = 4
_WORD: Final = re.compile(r"(?:-\w)?([\w-]+)")  # without a short option in front, as in `mysqladmin -hdb`


def check_context(service: Service, task: Task) -> CheckContext:
    """Return the context for a task. One of an older version may accept only the hosts of the previous routes."""
    is_current = task.spec_version == service.spec_version
    former = () if is_current or service.previous_spec is None else service.previous_spec.routes
    requests = map(route_request, (*former, *service.spec.routes))
    origins = tuple(dict.fromkeys(f"{request.scheme}://{request.host}" for request in requests))[:_MAX_ORIGINS]
    is_compared = is_current and is_trying_new_version(service) and not service.allows_regressions
    if service.baseline is not None and service.baseline.has_listened and is_compared and _check_names_itself(service):
        return CheckContext(origins, service.baseline.ports)
    return CheckContext(origins)


def _check_names_itself(service: Service) -> bool:
    """Return whether the command of a service's health check has the service's name or an alias as a word."""
    template = service.spec.task
    test = template.container.healthcheck.test if template.container.healthcheck else ()
    names = (service.name, *(alias for network in template.networks for alias in network.aliases))
    command = _spaced_words(" ".join(test[1:]))
    return any(_spaced_words(name) in command for name in names)


def _spaced_words(text: str) -> str:
    return f" {' '.join(_WORD.findall(text.casefold()))} "
