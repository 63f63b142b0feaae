"""Reconciliation: what HAProxy should contain, and the runtime API commands that take it there."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network, ip_address
from typing import Final, NamedTuple

from swarmpy.model.networking.endpoints import Backend, TargetPort, backends_for
from swarmpy.model.networking.weights import task_weights
from swarmpy.worker.dataplane.proxy.pool import backend_address
from swarmpy.worker.edge.config import GZIP_SLOTS, MAX_ROUTES, ServerName, backend_names
from swarmpy.worker.edge.maps import (
    CUT_OFF,
    MAP_NAMES,
    MAPS_BY_PATH,
    MAPS_BY_ROUTE_ID,
    PRESENT,
    READY,
    Maps,
    RouteTable,
    has_loaded_routes,
)
from swarmpy.worker.edge.state import short_digest

Command = tuple[str, ...]

# Without a connection pool, a server that is added at run time opens a connection for each request. HAProxy closes half
# of the idle connections after each `pool-purge-delay`. It must close them before the task does, because a request that
# is sent just as the task closes is lost. A task may close an idle connection after only a second. All servers share
# one purge timer, so they need the same delay.
_POOL_OPTIONS: Final = ("pool-max-conn", "-1", "pool-purge-delay", "100ms")
_TLS_OPTIONS: Final = ("ssl", "verify", "none", "sni", "var(txn.host)")
_TLS_MARK: Final = "s"


class Server(NamedTuple):
    """An HAProxy server: a task in one of a route's backends.

    All fields are encoded in the names of the backend and the server, so the worker can read them back from HAProxy.
    """

    slot: int
    grpc: bool
    route_id: str
    service_id: str
    task_id: str
    address: str
    port: int
    tls: bool = False

    @property
    def backend(self) -> str:
        return backend_names(self.slot)[self.grpc]

    @property
    def name(self) -> str:
        port = f"{self.port}{_TLS_MARK if self.tls else ''}"
        return ":".join(ServerName(self.route_id, self.service_id, self.task_id, port, self.address))

    @property
    def path(self) -> str:
        """The server's name in commands."""
        return f"{self.backend}/{self.name}"

    @property
    def options(self) -> Command:
        """The arguments of `add server` that follow the address."""
        tls = (*_TLS_OPTIONS, "alpn", "h2" if self.grpc else "http/1.1") if self.tls else ()
        return (*_POOL_OPTIONS, *(("proto", "h2") if self.grpc else ()), *tls)

    @classmethod
    def parse(cls, backend: str, name: str) -> Server:
        """Parse HAProxy's backend and server names. Raises ValueError if they are not in swarmpy's format."""
        route_id, service_id, task_id, port, address = name.split(":", 4)
        slot = int(backend[4:])
        grpc, tls = backend == backend_names(slot)[True], port.endswith(_TLS_MARK)
        return cls(slot, grpc, route_id, service_id, task_id, address, int(port.removesuffix(_TLS_MARK)), tls)


class Source(NamedTuple):
    """The source address of HAProxy's connections to tasks.

    It is `data_addr`, except for tasks in `mesh_range`, where the kernel chooses it. HAProxy cannot change the source
    address of an existing server, so leaving the choice to the kernel avoids a restart when the node joins the mesh.
    """

    data_addr: str
    mesh_range: IPv4Network | None = None

    def address_for(self, address: str) -> str:
        """Return the source for a task's address; empty if the kernel chooses it."""
        return "" if self.mesh_range is not None and ip_address(address) in self.mesh_range else self.data_addr

    def options_for(self, server: Server) -> Command:
        source = self.address_for(server.address)
        return ("source", f"{source}:0") if source else ()  # HAProxy expects a port after the last colon, in IPv6 too


@dataclass(frozen=True, slots=True)
class HaproxyContents:
    """The maps and servers in HAProxy. `servers` tells whether each is enabled; `weights` omits weights of 1."""

    maps: Maps = field(default_factory=lambda: {name: {} for name in MAP_NAMES})
    servers: dict[Server, bool] = field(default_factory=dict)
    weights: dict[Server, int] = field(default_factory=dict)

    @property
    def is_loaded(self) -> bool:
        return has_loaded_routes(self.maps["settings"])

    @property
    def is_cut_off(self) -> bool:
        return CUT_OFF in self.maps["settings"]

    def with_health(self, *, is_cut_off: bool) -> HaproxyContents:
        """Return a copy whose health endpoint fails if `is_cut_off`, and else passes. The routes must be loaded."""
        settings = {key: value for key, value in self.maps["settings"].items() if key not in (READY, CUT_OFF)}
        settings[CUT_OFF if is_cut_off else READY] = PRESENT
        return replace(self, maps=self.maps | {"settings": settings})

    def ports_in_use(self) -> set[tuple[str, int]]:
        """Return the addresses and ports that get new requests."""
        enabled = (server for server, is_enabled in self.servers.items() if is_enabled)
        return {(server.address, server.port) for server in enabled if server.route_id not in self.maps["waiting"]}


def desired_contents(
    table: RouteTable,
    backends: Callable[[str], Sequence[Backend]],
    current: HaproxyContents,
    expecting_task: Container[str] = (),
    unresponsive: Container[tuple[str, int]] = (),
    with_primary: Container[str] = (),
) -> HaproxyContents:
    """Return what HAProxy should contain. Servers that are no longer needed stay, disabled, to finish their requests.

    Args:
        backends: returns the backends of a service.
        expecting_task: the IDs of the services whose requests wait longer; see `ServiceEndpoint.expects_task`.
        unresponsive: the addresses and ports of tasks on lost nodes, on which no request may be retried.
        with_primary: the IDs of the services that have a primary. No request is retried on a former primary either.
    """
    slots = _assign_slots(table.routes, range(MAX_ROUTES), current)
    compressed = [f"{route_id}/gzip" for route_id in slots if table.routes[route_id].spec.compress]
    gzip_slots = _assign_slots(compressed, GZIP_SLOTS, current)
    servers = dict.fromkeys(current.servers, False)
    waiting, latency, sticky, weights = {}, {}, {}, {}
    for route_id, slot in slots.items():
        route, kinds = table.routes[route_id], [(slot, False), (slot, True)]
        if gzip_slot := gzip_slots.get(f"{route_id}/gzip"):
            kinds.append((gzip_slot, False))
        ready = backends_for(backends(route.service_id), TargetPort(route.spec.port))
        targets = [(backend, address) for backend in ready if (address := backend_address(backend, route.spec.port))]
        targets = [(backend, address) for backend, address in targets if address not in unresponsive]
        for (backend, address), weight in zip(targets, _weights([backend for backend, _ in targets]), strict=True):
            for kind in kinds:
                server = Server(*kind, route_id, route.service_id, backend.task_id, *address, route.spec.backend_tls)
                servers[server] = True
                if weight != 1:
                    weights[server] = weight
            if route.spec.sticky:  # the cookie depends only on the task, so that every node understands it
                sticky[f"{short_digest(backend.task_id)}/{route_id}"] = server.name
            if backend.max_latency_s:
                latency[route_id] = str(math.ceil(backend.max_latency_s * 1000))
        if not targets:
            waiting[route_id] = route.service_id if route.service_id in expecting_task else PRESENT
    # A request that HAProxy retries after a task has crashed would fail at once in a backend without servers. So a
    # route's last servers stay enabled until the route has new servers. New requests wait instead of reaching them.
    last = (server for server, on in current.servers.items() if on and server.route_id in waiting)
    last = (server for server in last if server.service_id not in with_primary)
    servers.update((server, True) for server in last if (server.address, server.port) not in unresponsive)
    slot_map = {key: str(slot) for key, slot in (slots | gzip_slots).items()}
    maps = {**table.maps, "slots": slot_map, "waiting": waiting, "latency": latency, "sticky": sticky}
    return HaproxyContents(maps, servers, weights)


def ready_ports(table: RouteTable, backends: Callable[[str], Sequence[Backend]]) -> set[tuple[str, int]]:
    """Return the addresses and ports of the routes' ready tasks.

    A task on a node that is down does not count. The managers cannot reach it either, so the fault is not this node's.
    """
    return {
        address
        for route in table.routes.values()
        for backend in backends(route.service_id)
        if not (backend.starting or backend.node_is_down or backend.is_unhealthy)
        and (address := backend_address(backend, route.spec.port))
    }


def _weights(backends: Sequence[Backend]) -> list[int]:
    shares = [backend.canary_weight for backend in backends if backend.canary_weight]
    if len(shares) in (0, len(backends)):
        return [1] * len(backends)
    stable, canary = task_weights(len(backends) - len(shares), len(shares), shares[0])
    return [canary if backend.canary_weight else stable for backend in backends]


def _assign_slots(keys: Collection[str], pool: range, current: HaproxyContents) -> dict[str, int]:
    """Return the slot from `pool` for each key of the `slots` map. A slot is the number of a route's HAProxy backends.

    An existing route keeps its slot. A new route gets a free slot, preferably one without a removed route's servers.
    """
    slots = {key: int(current.maps["slots"][key]) for key in keys if key in current.maps["slots"]}
    draining = {server.slot for server in current.servers}
    taken = set(map(int, current.maps["slots"].values()))
    free = sorted(set(pool) - set(slots.values()), key=lambda s: (s in taken, s in draining, s))
    return slots | dict(zip((key for key in keys if key not in slots), free, strict=False))


def with_removed_routes(current: HaproxyContents, desired: HaproxyContents) -> HaproxyContents | None:
    """Return `desired` plus what in-flight requests to removed routes still need, or None if no route is kept.

    HAProxy matches a request in steps: its host, the host's routes, and then a route's options, slot and servers. The
    result keeps a removed route's later steps, but matches no new request to it. A route that moves to another service
    gets a new ID, so it counts as removed. A route is not kept if another route needs its slot at once.
    """
    slots_in_use = set(desired.maps["slots"].values())
    removed = {key: int(slot) for key, slot in current.maps["slots"].items() if slot not in slots_in_use}
    if not removed:
        return None
    maps = dict(desired.maps)
    for name in MAPS_BY_ROUTE_ID:
        kept = {key: value for key, value in current.maps[name].items() if removed.keys() & key.split("/")}
        maps[name] = maps[name] | kept
    pages = {value for key, value in maps["options"].items() if key.endswith("-page")}
    maps["options"] |= {
        key: page for key, page in current.maps["options"].items() if key.removesuffix("/line") in pages
    }
    removed_hosts = current.maps["hosts"].keys() - maps["hosts"].keys()
    for name in MAPS_BY_PATH:
        kept = {key: value for key, value in current.maps[name].items() if key.partition("/")[0] in removed_hosts}
        maps[name] = maps[name] | kept
    servers = {
        server: on
        for server, on in current.servers.items()
        if server.route_id in removed or removed.get(f"{server.route_id}/gzip") == server.slot
    }
    weights = {server: weight for server, weight in current.weights.items() if server in servers}
    return HaproxyContents(maps, desired.servers | servers, desired.weights | weights)


def plan_commands(current: HaproxyContents, desired: HaproxyContents, source: Source) -> Iterator[Command]:
    """Yield the commands that turn `current` into `desired`, in an order that keeps the remaining routes working."""
    slots_in_use = set(desired.maps["slots"].values())
    for route_id, slot in current.maps["slots"].items():
        # If a removed route's slot is reused, delete the route's entry first. Otherwise its requests would reach the
        # tasks of the route that now has the slot.
        if route_id not in desired.maps["slots"] and slot in slots_in_use:
            yield ("del", "map", "slots.map", route_id)
    yield from _put_entries("latency", current.maps["latency"], desired.maps["latency"])
    for server in desired.servers:
        if server not in current.servers:
            target = f"{server.address}:{server.port}"
            yield ("add", "server", server.path, target, *server.options, *source.options_for(server))
    # Add the sticky entries now, before the servers are enabled and hand out their cookies.
    yield from _put_entries("sticky", current.maps["sticky"], desired.maps["sticky"])
    # Raise weights before servers are enabled, and lower weights after servers are disabled. This keeps a canary from
    # briefly getting much more than its share of the requests.
    weights = [(s, current.weights.get(s, 1), desired.weights.get(s, 1)) for s in current.weights | desired.weights]
    yield from (("set", "weight", server.path, str(new)) for server, old, new in weights if new > old)
    for server, enabled in desired.servers.items():
        if enabled and not current.servers.get(server):
            yield ("enable", "server", server.path)
    yield from _put_entries("waiting", current.maps["waiting"], desired.maps["waiting"])
    for server, enabled in current.servers.items():
        if enabled and not desired.servers[server]:
            yield ("disable", "server", server.path)
    yield from (("set", "weight", server.path, str(new)) for server, old, new in weights if new < old)
    yield from _put_routes(current.maps, desired.maps)
    for name in reversed(MAP_NAMES):
        for key in sorted(current.maps[name].keys() - desired.maps[name].keys(), key=len):
            if name != "slots" or current.maps[name][key] not in slots_in_use:
                yield ("del", "map", f"{name}.map", key)


def _put_routes(current: Maps, desired: Maps) -> Iterator[Command]:
    """Add the new routes, and only then change the options of those that are being served.

    Otherwise `/admin` would briefly be open when a restriction moves there from `/`.
    """
    served, later = set(current["routes"].values()), []
    for name in MAP_NAMES:
        if name in ("waiting", "latency", "sticky"):
            continue
        for command in _put_entries(name, current[name], desired[name]):
            if name in ("allow", "options") and not served.isdisjoint(command[3].split("/")):
                later.append(command)
            else:
                yield command
    yield from later


def _put_entries(name: str, current: Mapping[str, str], desired: Mapping[str, str]) -> Iterator[Command]:
    # Add longer paths first. Otherwise the route `/` would briefly serve the requests for a restricted `/admin`.
    for key in sorted((key for key in desired if current.get(key) != desired[key]), key=len, reverse=True):
        yield ("set" if key in current else "add", "map", f"{name}.map", key, desired[key])
