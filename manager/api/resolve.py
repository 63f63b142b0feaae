"""Resolution of user-supplied references: by full id, then by name, then by unique id prefix.

An object that the current caller may not see is not found, and a visible object is refused if the caller lacks the role
that the RPC requires.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from swarmpy.errors import SwarmError, invalid, not_found
from swarmpy.manager.access.visibility import require_role, show, unfiltered, visible
from swarmpy.manager.store.tables import NETWORKS, NODES, SERVICES, TASKS, T, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import INGRESS, PREDEFINED, Network
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

MAX_SHOWN = 5
MIN_SPEC_ID_PREFIX: Final = 8
"""Minimum id prefix length in a spec. Otherwise a short name of a missing object could match some id by accident."""
_PREFIX_BATCH: Final = 50


def find_service(view: StoreView, ref: str) -> Service:
    """Return the service that `ref` names. Raises NOT_FOUND, or INVALID_ARGUMENT if it is ambiguous."""
    return find_named(view, SERVICES, ref)


def full_name_hint(view: StoreView, ref: str) -> str:
    """Return the end of an error message, with the caller's services that are called `ref` in their stack files."""
    services = visible(view).all(SERVICES)
    names = sorted(service.name for service in services if service.name == f"{service.stack}_{ref}")
    return f"; did you mean {' or '.join(names[:MAX_SHOWN])}?" if names else ""


def find_node(view: StoreView, ref: str) -> Node:
    """Return the node that `ref` names. Raises NOT_FOUND, or INVALID_ARGUMENT if it is ambiguous."""
    return find_named(view, NODES, ref)


def find_named(view: StoreView, table: Table[T], ref: str, *, least: int = 1) -> T:
    """Return the row that `ref` names in a table with a name index. Raises NOT_FOUND, or INVALID_ARGUMENT if ambiguous.

    Args:
        least: the minimum length of an id prefix.
    """
    view = visible(view)
    return require_role(view, table, _find(view, table, ref, list(view.find(table, "name", ref)), least))


def find_referenced(view: StoreView, table: Table[T], ref: str) -> T:
    """Return the network, secret or config that a spec names.

    Objects that are hidden from the caller are found too: an operator must be able to scale a service that an admin
    attached to a shared network. The allow-list decides which of them a caller may add to a spec.
    """
    if table is NETWORKS:
        _check_not_predefined(ref)
    view = unfiltered(view)
    return _find(view, table, ref, list(view.find(table, "name", ref)), MIN_SPEC_ID_PREFIX)


def find_network(view: StoreView, ref: str) -> Network:
    """Return the network that `ref` names. Raises NOT_FOUND, or INVALID_ARGUMENT if it is ambiguous or predefined."""
    _check_not_predefined(ref)
    return find_named(view, NETWORKS, ref)


def find_task(view: StoreView, ref: str) -> Task:
    """Return the task that `ref` names: its id, `<service>.<slot>` or `<service>.<slot>.<id>`.

    For a global service, a node's id takes the place of the slot.
    """
    return require_role(view, TASKS, _find_task(visible(view), ref))


def _check_not_predefined(network: str) -> None:
    if network in (*PREDEFINED, INGRESS):
        raise invalid(f"{network} is predefined on every node and is not stored in the cluster")


def _find_task(view: StoreView, ref: str) -> Task:
    service_name, _, rest = ref.rpartition(".")
    if service_name and rest:
        exact = view.get(TASKS, rest)
        if exact is not None:
            return exact
        services = view.find(SERVICES, "name", service_name)
        tasks = [task for service in services for task in view.find(TASKS, "slot", f"{service.id}/{rest}")]
        if tasks:
            return max(tasks, key=lambda t: (t.created_at, t.id))
    return _find(view, TASKS, ref, [])


def _find(view: StoreView, table: Table[T], ref: str, named: Sequence[T], min_prefix: int = 1) -> T:
    if not ref:
        raise invalid(f"no {table.noun} specified: give its name or id")
    exact = view.get(table, ref)
    if exact is not None:
        return exact
    if len(named) > 1:
        raise _ambiguous_error(table, ref, named)
    if named:
        return named[0]
    matches = _find_by_prefix(view, table, ref) if len(ref) >= min_prefix else []
    if len(matches) > 1:
        raise _ambiguous_error(table, ref, matches)
    if matches:
        return matches[0]
    raise not_found(f"no such {table.noun}: {ref}{full_name_hint(view, ref) if table is SERVICES else ''}")


def _find_by_prefix(view: StoreView, table: Table[T], prefix: str) -> list[T]:
    # Start the scan just before the first id with this prefix. For "abc" that is "abb~", since "~" sorts after every
    # character of an id.
    position = prefix[:-1] + chr(ord(prefix[-1]) - 1) + "~"
    matches: list[T] = []
    while len(matches) <= MAX_SHOWN:
        following = [row for row in unfiltered(view).after(table, position, _PREFIX_BATCH) if row.id.startswith(prefix)]
        matches += (shown for row in following if (shown := show(view, table, row)) is not None)
        if len(following) < _PREFIX_BATCH:
            break
        position = following[-1].id
    return matches


def _ambiguous_error(table: Table[T], ref: str, rows: Sequence[T]) -> SwarmError:
    shown = ", ".join(row.id for row in rows[:MAX_SHOWN]) + (", ..." if len(rows) > MAX_SHOWN else "")
    return invalid(f"{table.noun} {ref} is ambiguous ({shown}): give the full id")
