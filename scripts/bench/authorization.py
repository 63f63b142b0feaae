"""The cost of authorization and audit: a service update, the call that lists services, and `swarmpy service ls`.

    python -m scripts.bench authorization [--users 1000] [--tokens 10000] [--services 1000] [--seconds 30]

Two clusters get the same services. One has no user port, and is called as the local admin. The other has the port, the
users and the tokens. In each round every caller runs once, in random order, so that noise affects all of them. A cost
is the median of the rounds' differences between two callers, as a share of the local admin's time.

Calls are made as a user on the leader's socket, which adds only authorization and audit, and through the port, which
also adds TLS and the gateway. The command cannot use a token on the socket, so there a user is compared with an admin's
token through the port, whose lists are not filtered. The lookup of its token therefore counts toward the gateway.
"""

from __future__ import annotations

import argparse
import asyncio
import math
import os
import random
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeAlias

from msgspec.structs import replace

from scripts.bench.placing import InMemoryLog
from scripts.bench.report import Row, median, print_table, report
from scripts.cluster import Cluster, Node
from scripts.cluster.credentials import connect_as
from swarmpy.backup.snapshot.reader import SnapshotFile
from swarmpy.client import Client
from swarmpy.manager.api.snapshots import save_snapshot
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import TOKENS, USERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.access.settings import AccessSpec
from swarmpy.model.access.users import Grant, Role, Token, User
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import NodeRole
from swarmpy.security.user_tokens import TOKEN_SCHEME
from swarmpy.util.addresses import USER_PORT
from swarmpy.util.digest import hex_digest

Timer: TypeAlias = Callable[[], Awaitable[float]]
"""Runs an operation once, and returns its time in milliseconds."""

BASELINE: Final = "local admin"
SERVICES_PER_STACK: Final = 10
CONCURRENCY: Final = 32
SETTLE_S: Final = 0.005
"""The pause after a write, in which the leader's control loops react to it without delaying the next caller."""
GRANTS: Final = {
    "deployer": Grant(role=Role.DEPLOYER, stacks=("team-*",), allow=("managers",)),
    "viewer": Grant(role=Role.VIEWER, stacks=("team-*",)),
    "admin": Grant(role=Role.ADMIN),
}


@dataclass(frozen=True)
class Operation:
    """An operation with a timer for each caller, and its share of the measuring time.

    `costs` has, for each cost, the caller that pays it and the one that does not.
    """

    name: str
    share: float
    timers: Mapping[str, Timer]
    costs: Mapping[str, tuple[str, str]]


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


async def add_idle_users(cluster: Cluster, users: int, tokens: int) -> None:
    """Add users and tokens to a snapshot and restore it, since creating each by a call would take most of a minute."""
    manager, path, log = cluster.manager, cluster.root / "users.snap", InMemoryLog()
    await manager.cli("swarm", "snapshot", "save", str(path))
    store = Store(log)
    log.apply = lambda _, data: store.apply(store.index + 1, data)
    with SnapshotFile(path) as file:
        await store.restore(file.chunks())
        term = file.header.term

    def add_user(tx: Transaction, number: int) -> None:
        tx.create(USERS, User(id=f"u{number}", name=f"user{number}", grants=(GRANTS["viewer"],)))

    def add_token(tx: Transaction, number: int) -> None:
        name = f"token{number}"
        tx.create(TOKENS, Token(id=name, name=name, user_id=f"u{number % users}", digest=hex_digest(name)))

    async with asyncio.TaskGroup() as group:
        running = group.create_task(store.run())
        await store.update_each(range(users), add_user)
        await store.update_each(range(tokens), add_token)
        running.cancel()
    path.write_bytes(b"".join([chunk async for chunk in save_snapshot(store, term, time.time())]))
    await manager.cli("swarm", "leave", "--force")
    await manager.cli("swarm", "snapshot", "restore", str(path))
    await manager.close()


async def start_cluster(stack: AsyncExitStack, args: argparse.Namespace, *, has_users: bool) -> Node:
    """Start and fill a cluster, and return its leader."""
    spec = ClusterSpec(access=AccessSpec(port=USER_PORT if has_users else 0))
    cluster = await stack.enter_async_context(Cluster(spec=spec))
    if has_users:
        await add_idle_users(cluster, args.users - len(GRANTS), args.tokens - len(GRANTS))
    followers = [cluster.new_node() for _ in range(args.managers - 1)]
    for node in followers:
        node.start()
    await cluster.join(followers, NodeRole.MANAGER)
    leader = await cluster.leader()
    await repeat(args.services, lambda n: leader.client.services.create(service_spec(n)))
    return leader


async def time_write_ms(client: Client, number: int) -> float:
    """Time an update that changes the image, and so creates a version and passes the whole allow-list."""
    service = (await client.services.get(service_spec(number).name)).service
    container = replace(service.spec.task.container, image=f"registry.invalid/web:{service.spec_version + 1}")
    spec = replace(service.spec, task=replace(service.spec.task, container=container))
    started_s = time.perf_counter()
    await client.services.update(service, spec)
    took_ms = (time.perf_counter() - started_s) * 1000
    await asyncio.sleep(SETTLE_S)
    return took_ms


async def time_list_ms(client: Client, services: int) -> float:
    started_s = time.perf_counter()
    check_count(len(await client.services.list()), services)
    return (time.perf_counter() - started_s) * 1000


async def time_command_ms(options: Sequence[str], environ: Mapping[str, str], services: int) -> float:
    command = [sys.executable, "-m", "swarmpy", *options, "service", "ls"]
    started_s = time.perf_counter()
    done = await asyncio.to_thread(subprocess.run, command, env=environ, stdout=subprocess.PIPE, check=True)
    check_count(len(done.stdout.splitlines()) - 1, services)
    return (time.perf_counter() - started_s) * 1000


def check_count(found: int, services: int) -> None:
    if found != services:
        raise RuntimeError(f"listed {found} services, expected {services}")


async def prepare(stack: AsyncExitStack, args: argparse.Namespace) -> list[Operation]:
    """Start both clusters, and return the operations to time on them."""
    plain, leader = await asyncio.gather(*(start_cluster(stack, args, has_users=flag) for flag in (False, True)))
    tokens = {}
    for name, grant in GRANTS.items():
        await leader.client.users.create(name, [grant])
        tokens[name] = (await leader.client.tokens.create(name, user=name)).text
    clients = {
        BASELINE: plain.connect(),
        "deployer": connect_as(leader.state_dir, TOKEN_SCHEME + tokens["deployer"]),
        "port": Client.connect_to(leader.address, tokens["deployer"]),
        "viewer": connect_as(leader.state_dir, TOKEN_SCHEME + tokens["viewer"]),
    }
    for client in clients.values():
        await stack.enter_async_context(client)
    writes = {name: partial(time_write_ms, clients[name], n) for n, name in enumerate((BASELINE, "deployer", "port"))}
    lists = {name: partial(time_list_ms, client, args.services) for name, client in clients.items()}
    commands = {BASELINE: partial(time_command_ms, ("--state-dir", str(plain.state_dir)), os.environ, args.services)}
    for name, token in tokens.items():
        environ = {**os.environ, "SWARMPY_HOST": leader.address, "SWARMPY_TOKEN": token}
        commands[name] = partial(time_command_ms, (), environ, args.services)
    deployer, viewer, hop = ("deployer", BASELINE), ("viewer", BASELINE), ("port", "deployer")
    command_costs = {"deployer": ("deployer", "admin"), "viewer": ("viewer", "admin"), "gateway": ("admin", BASELINE)}
    return [
        Operation("write", 0.3, writes, {"deployer": deployer, "gateway": hop}),
        Operation("list call", 0.1, lists, {"deployer": deployer, "viewer": viewer, "gateway": hop}),
        Operation("service ls", 0.6, commands, command_costs),
    ]


async def run_rounds(timers: Mapping[str, Timer], duration_s: float) -> list[dict[str, float]]:
    """Return each round's times by caller. A first round warms up connections and caches, and is discarded."""
    rounds: list[dict[str, float]] = []
    deadline_s = time.monotonic() + duration_s
    while len(rounds) < 2 or time.monotonic() < deadline_s:
        rounds.append({name: await timers[name]() for name in random.sample(list(timers), len(timers))})
    return rounds[1:]


def median_interval(values: Sequence[float]) -> tuple[float, float]:
    """Return a 95 % confidence interval of the median, from the order statistics."""
    ordered = sorted(values)
    rank = max(0, math.floor(len(ordered) / 2 - 0.98 * math.sqrt(len(ordered))))
    return ordered[rank], ordered[-1 - rank]


async def measure(args: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack:
        results = [
            (case, await run_rounds(case.timers, case.share * args.seconds)) for case in await prepare(stack, args)
        ]
    rows: list[Row] = []
    for operation, rounds in results:
        baseline_ms = median([times[BASELINE] for times in rounds])
        for cost, (payer, other) in operation.costs.items():
            differences = [times[payer] - times[other] for times in rounds]
            added_ms, (low_ms, high_ms) = median(differences), median_interval(differences)
            share, interval = added_ms / baseline_ms, f"{low_ms / baseline_ms:+.1%} to {high_ms / baseline_ms:+.1%}"
            rows.append((operation.name, len(rounds), baseline_ms, cost, added_ms, f"{share:+.1%}", interval))
            name = f"authorization {operation.name} {cost}".replace(" ", "_")
            report(name, baseline_ms + added_ms, baseline_ms, "ms")
    print_table(["operation", "rounds", "local admin ms", "cost of", "added ms", "added", "95 % interval"], rows)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, default=1000, help="at least 4")
    parser.add_argument("--tokens", type=int, default=10_000)
    parser.add_argument("--services", type=int, default=1000, help="at least 3")
    parser.add_argument("--managers", type=int, default=1, help="1 has the fastest writes, so it is the hardest case")
    parser.add_argument("--seconds", type=float, default=30, help="how long to measure, after filling the clusters")
    asyncio.run(measure(parser.parse_args()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
