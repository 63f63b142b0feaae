"""The full-screen log page. Its lines come over the WebSocket: see `swarmpy.dashboard.logs`."""

from __future__ import annotations

import shlex
from typing import Final

from swarmpy.dashboard.formatting import logs_link
from swarmpy.dashboard.logs import LogRequest
from swarmpy.dashboard.pages.base import Page, PageContext, by_name, sort_key
from swarmpy.model.logs.requests import RequestFilter, RequestKind
from swarmpy.model.workload.service import Service

MAX_TASK_CHOICES: Final = 200
RANGES: Final = ("15m", "1h", "6h", "1d", "7d")
_SEARCH_PARAMETERS: Final = ("q", "regex", "stderr", "since", "until", "at")


def log_page(view: PageContext, service: Service | None = None) -> Page:
    """Show the logs that the URL names, or those of `service`. The URL may name a removed service."""
    mirror, parameters = view.mirror, dict(view.url.query)
    if service is not None:
        parameters["service"] = service.name
    ref = parameters.get("service", "")
    service = next((service for service in mirror.services.values() if ref in (service.id, service.name)), None)
    stack = service.stack if service else view.parameter("stack")
    readable = [service for service in by_name(mirror.services.values()) if view.may("log-reader", service.stack)]
    request = LogRequest.from_parameters(parameters)
    if request.requests is not None:
        return _request_page(request, request.requests, parameters)
    if not (request.ref or request.stack):
        stacks = sorted({service.stack for service in readable} - {""}, key=sort_key)
        shown = view.paginate(readable)
        return Page("log_sources.html", "Logs", {"stacks": stacks, "shown": shown})
    tasks = [task for task in mirror.tasks_of(service.id) if task.node_id] if service else []
    tasks.sort(key=lambda task: (task.state.is_stopped, task.slot_id, -task.created_at))
    name = service.name if service else ref or request.ref or stack
    values = {
        "section": "logs",
        "name": name,
        "service": service,
        "stack": stack,
        "stack_url": logs_link(stack=stack, **{key: view.parameter(key) for key in _SEARCH_PARAMETERS}),
        "members": [service for service in readable if stack and service.stack == stack],
        "tasks": tasks[:MAX_TASK_CHOICES],
        "ranges": RANGES,
        "parameters": parameters,
        "command": _command(request),
    }
    return Page("logs.html", f"Logs of {name}", values, logs=request)


def _request_page(request: LogRequest, wanted: RequestFilter, parameters: dict[str, str]) -> Page:
    options = {"--service": wanted.service, "--stack": wanted.stack, "--since": request.since}
    options |= {"--until": request.until, "--grep": request.grep}
    words = [word for flag, value in options.items() if value for word in (flag, value)]
    words += [f"--{kind}" for kind in wanted.kinds if kind is not RequestKind.OTHER]
    values: dict[str, object] = {
        "section": "logs",
        "name": request.subject,
        "service": None,
        "stack": "",
        "members": [],
        "ranges": RANGES,
        "parameters": parameters,
        "command": shlex.join(("swarmpy", "route", "logs", *words, *filter(None, (wanted.route,)))),
    }
    return Page("logs.html", request.subject, values, logs=request)


def _command(request: LogRequest) -> str:
    options = {"--since": request.since, "--until": request.until, "--grep": request.grep}
    words = [word for flag, value in options.items() if value for word in (flag, value)]
    follow = () if request.until else ("--follow",)
    noun = "service" if request.ref else "stack"
    command = shlex.join(("swarmpy", noun, "logs", *follow, *words, request.ref or request.stack))
    return f"{command} >/dev/null" if request.stderr_only else command
