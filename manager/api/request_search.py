"""The leader's checks of a search for the requests that nodes keep for routes."""

from __future__ import annotations

from typing import Final

from swarmpy.api.v1 import logs_pb2 as pb
from swarmpy.errors import SwarmError, invalid, not_found
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.policy.routes import all_routes
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.model.access.users import Role
from swarmpy.model.logs.requests import RequestFilter, RequestKind

MAX_FILTER_CHARACTERS: Final = 2048


def resolve_requests(view: StoreView, request: pb.SearchLogsRequest) -> tuple[RequestFilter, bool]:
    """Return the search's filter, and whether what it names exists. Otherwise only the nodes may still know of it.

    Each node checks the caller's role for each of its logs. This only turns an empty result into an error.

    Raises:
        SwarmError: the filter is invalid, or the caller may read nothing that it names.
    """
    message, caller = request.requests, current_caller()
    if request.follow or request.ref or request.stack:
        raise invalid("a search for requests cannot follow them, and names its service or stack in its filter")
    if len(message.route + message.service + message.stack) > MAX_FILTER_CHARACTERS:
        raise invalid(f"name a route, a service and a stack in at most {MAX_FILTER_CHARACTERS} characters")
    if not set(message.kinds) <= set(RequestKind):
        raise invalid(f"the kinds of requests are {', '.join(RequestKind)}")
    wanted = RequestFilter(message.route, message.service, message.stack, tuple(map(RequestKind, set(message.kinds))))
    if wanted.route:
        routes = all_routes(view)
        named = (owner for owner, route in routes if wanted.matches(route.address, owner.id, owner.name, owner.stack))
    else:
        named = (owner for owner in view.all(SERVICES) if wanted.matches("", owner.id, owner.name, owner.stack))
    is_specific = bool(wanted.route or wanted.service or wanted.stack)
    stacks = sorted({service.stack for service in named}) if is_specific else []
    if (known := stacks or [wanted.stack] * bool(wanted.stack)) and not any(
        caller.may(Role.LOG_READER, stack) for stack in known
    ):
        raise caller.denied("read logs", Role.LOG_READER, known[0])
    return wanted, bool(stacks) or not is_specific


def no_such_route(wanted: RequestFilter) -> SwarmError:
    names = {"route": wanted.route, "service": wanted.service, "stack": wanted.stack}
    subject = ", ".join(f"{noun} {name}" for noun, name in names.items() if name)
    return not_found(f"no route matches {subject}, and no node keeps requests for one: see `swarmpy route ls`")


def request_log_warnings(view: StoreView) -> list[str]:
    """Return why the nodes keep no requests, if they do not."""
    if (cluster := find_cluster(view)) is None:
        return []
    return [] if cluster.spec.logs.retention_s else ["no requests are kept, because `--log-retention` is 0"]
