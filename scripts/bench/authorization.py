"""The cost of authorization and audit: a service update and a list of all services, with and without users.

    python -m scripts.bench authorization [--users 1000] [--tokens 10000] [--services 1000] [--managers 1]

Two clusters get the same services. One has no user port, and is called as the local admin. The other has the port, the
users and the tokens, and is called as a user: on the leader's socket, which adds only authorization and audit, and
through the port, which also adds TLS and the gateway. The callers take turns, so that noise affects all of them.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from typing import Final

from msgspec.structs import replace

from scripts.bench.report import Row, median, print_table, report
from scripts.cluster import Cluster, Node
from scripts.cluster.credentials import connect_as
from swarmpy.addresses import USER_PORT
from swarmpy.api.v1 import access_pb2, access_pb2_grpc
from swarmpy.client import Client
from swarmpy.client.paths import sockets
from swarmpy.digest import hex_digest
from swarmpy.model.access import Grant, Role
from swarmpy.model.access_spec import AccessSpec
from swarmpy.model.cluster import ClusterSpec
from swarmpy.model.spec import STACK_LABEL, ContainerSpec, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.rpc.dial import unix_channel
from swarmpy.security.user_tokens import TOKEN_SCHEME

BASELINE: Final = "local admin, no users"
SERVICES_PER_STACK: Final = 10
CONCURRENCY: Final = 32
WRITES_PER_ROUND: Final = 5
DEPLOYER: Final = Grant(role=Role.DEPLOYER, stacks=("team-*",), allow=("managers",))
VIEWER: Final = Grant(role=Role.VIEWER, stacks=("team-*",))


def service_spec(number: int) -> ServiceSpec:
    stack = f"team-{number // SERVICES_PER_STACK}"
    container = ContainerSpec(image="registry.invalid/web:1", env=tuple(f"SETTING_{n}=value" for n in range(5)))
    return ServiceSpec(
        name=f"{stack}_web{number}",
        labels={STACK_LABEL: stack},
        task=TaskSpec(container=container),
        mode=ServiceMode(replicas=0),
    )


async def repeat(count: int, call: Callable[[int], Awaitable[object]]) -> None:
    numbers = iter(range(count))

    async def work() -> None:
        for number in numbers:
            await call(number)

    async with asyncio.TaskGroup() as group:
        for _ in range(CONCURRENCY):
            group.create_task(work())


async def create_unused_tokens(leader: Node, count: int, users: int) -> None:
    """Create tokens without the client, which would also fetch the root certificate's digest for each."""
    async with unix_channel(sockets(leader.state_dir).control) as channel:
        stub = access_pb2_grpc.AccessStub(channel)

        def create(number: int) -> Awaitable[object]:
            name, user = f"token{number}", f"user{number % users}"
            request = access_pb2.CreateTokenRequest(request_id=name, name=name, user=user, digest=hex_digest(name))
            return stub.CreateToken(request)

        await repeat(count, create)


async def time_write_ms(client: Client) -> float:
    """Time an update that changes the image, and so creates a version and passes the whole allow-list."""
    service = (await client.services.get(service_spec(0).name)).service
    container = replace(service.spec.task.container, image=f"registry.invalid/web:{service.spec_version + 1}")
    spec = replace(service.spec, task=replace(service.spec.task, container=container))
    started_s = time.perf_counter()
    await client.services.update(service, spec)
    return (time.perf_counter() - started_s) * 1000


async def time_list_ms(client: Client, services: int) -> float:
    started_s = time.perf_counter()
    found = len(await client.services.list())
    if found != services:
        raise RuntimeError(f"listed {found} services, expected {services}")
    return (time.perf_counter() - started_s) * 1000


async def connect_callers(stack: AsyncExitStack, args: argparse.Namespace) -> dict[str, Client]:
    """Start and fill both clusters, and return a client for each caller."""
    leaders = []
    for spec in (ClusterSpec(), ClusterSpec(access=AccessSpec(port=USER_PORT))):
        cluster = await stack.enter_async_context(Cluster(managers=args.managers, spec=spec))
        leaders.append(await cluster.leader())
    plain, leader = leaders
    admin = leader.client
    await repeat(args.services, lambda n: plain.client.services.create(service_spec(n)))
    await repeat(args.services, lambda n: admin.services.create(service_spec(n)))
    await repeat(args.users, lambda n: admin.users.create(f"user{n}", [VIEWER if n else DEPLOYER]))
    await create_unused_tokens(leader, args.tokens - 2, args.users)
    deployer, viewer = [(await admin.tokens.create(f"bench{n}", user=f"user{n}")).text for n in range(2)]
    clients = {
        BASELINE: plain.connect(),
        "deployer": connect_as(leader.state_dir, TOKEN_SCHEME + deployer),
        "viewer": connect_as(leader.state_dir, TOKEN_SCHEME + viewer),
        "deployer through the port": Client.connect_to(leader.address, deployer),
    }
    return {name: await stack.enter_async_context(client) for name, client in clients.items()}


async def measure(args: argparse.Namespace) -> dict[str, Mapping[str, float]]:
    """Return the median time in milliseconds, by operation and caller."""
    async with AsyncExitStack() as stack:
        clients = await connect_callers(stack, args)
        writes: dict[str, list[float]] = {name: [] for name in clients if name != "viewer"}
        lists: dict[str, list[float]] = {name: [] for name in clients}
        for _ in range(args.rounds * WRITES_PER_ROUND):
            for name, times in writes.items():
                times.append(await time_write_ms(clients[name]))
        for _ in range(args.rounds):
            for name, times in lists.items():
                times.append(await time_list_ms(clients[name], args.services))
    measured = {"write": writes, "list": lists}
    return {what: {name: median(times) for name, times in by_caller.items()} for what, by_caller in measured.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, default=1000, help="at least 2")
    parser.add_argument("--tokens", type=int, default=10_000)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--managers", type=int, default=1, help="1 has the fastest writes, so it is the hardest case")
    parser.add_argument("--rounds", type=int, default=30)
    medians = asyncio.run(measure(parser.parse_args()))
    rows: list[Row] = [
        (what, name, took_ms, f"{took_ms / by_caller[BASELINE] - 1:+.1%}")
        for what, by_caller in medians.items()
        for name, took_ms in by_caller.items()
    ]
    print_table(["operation", "caller", "p50 ms", "added (target: 10 % on the socket)"], rows)
    for what, by_caller in medians.items():
        report(f"authorization_{what}", by_caller["deployer"], by_caller[BASELINE], "ms")
    return 0


if __name__ == "__main__":
    sys.exit(main())
