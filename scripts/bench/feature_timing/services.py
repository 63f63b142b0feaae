"""The cases for services, stacks, secrets, configs and networks.

A change is submitted without a wait, and timed until its containers run. Each CLI's own wait would add its own period
of observation.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import aiohttp
from msgspec.structs import replace
from yarl import URL

from scripts.bench.dockers import DockerApi
from scripts.bench.feature_timing.containers import (
    IDLE,
    KEEP_LOG,
    LOG_LINES,
    PRINT_LOG,
    Command,
    container_logs,
    counted,
    expect,
    on_both,
    printing,
    wait_for_log,
)
from scripts.bench.feature_timing.harness import Action, Bench, Trial, run
from scripts.bench.report import median
from scripts.bench.servers import IMAGE
from scripts.cluster.dashboard import run_dashboard
from swarmpy.client import (
    ConfigSpec,
    ContainerSpec,
    NetworkSpec,
    SecretSpec,
    ServiceSpec,
    TaskFilter,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.deploy import DeployOptions, deploy_stack

REPLICAS: Final = 12
STACK_SERVICES: Final = 8
LISTED: Final = 300
_CREATE: Final = ("service", "create", "--detach", "--no-resolve-image")
_MARK: Final = "bench.version"


@dataclass(frozen=True)
class Dashboard:
    """A signed-in HTTP session with the dashboard."""

    http: aiohttp.ClientSession
    key: str

    async def count(self, text: str, path: str, **form: object) -> int:
        """Request a page, or post a form, and return how often the response contains `text`."""
        method, url = "POST" if form else "GET", URL(path).update_query(key=self.key)
        async with self.http.request(method, url, data=form or None, raise_for_status=True) as response:
            return (await response.text()).count(text)

    def showing(self, text: str, path: str) -> Trial:
        async def has_text() -> int:
            return bool(await self.count(text, path))

        return counted(has_text, 1)


@contextlib.asynccontextmanager
async def signed_in(bench: Bench) -> AsyncIterator[Dashboard]:
    async with run_dashboard(bench.ours.node) as (_, link):
        origin, jar = str(URL(link).origin()), aiohttp.CookieJar(unsafe=True)  # it takes cookies of IP addresses
        async with (
            aiohttp.ClientSession(origin, cookie_jar=jar, headers={"Origin": origin}) as http,
            http.get(URL(link).relative(), allow_redirects=False) as login,
        ):
            yield Dashboard(http, login.headers["Location"].partition("key=")[2])


def connect(cli: Command) -> contextlib.closing[DockerApi]:
    """Return a connection to the socket of a command of Docker's CLI."""
    return contextlib.closing(DockerApi(Path(cli[-1].removeprefix("unix://"))))


async def _poll(is_done: Callable[[], Awaitable[bool]]) -> None:
    """Wait for a condition. The interval is fixed, since a growing one would add to the measured time."""
    async with asyncio.timeout(60):
        while not await is_done():  # noqa: ASYNC110 (there is no event)
            await asyncio.sleep(0.05)


def _until_running(cli: Command, version: str, count: int, action: Action) -> Trial:
    """Return a trial that ends when the only marked containers that run are `count` of this version."""

    async def has_converged(api: DockerApi) -> bool:
        marks = [container["Labels"].get(_MARK) for container in await api.call("GET", "/containers/json")]
        return list(filter(None, marks)) == [version] * count

    async def change() -> None:
        await action()
        with connect(cli) as api:
            await _poll(partial(has_converged, api))

    return Trial(change)


async def _compare_changes(
    bench: Bench,
    steps: Mapping[str, tuple[str, int]],
    commands: Callable[[Command], Sequence[Action]],
    others: Mapping[str, Sequence[Action | None]],
) -> None:
    """Time changes, each with the version and the number of containers that it leads to.

    An interface has None for a change that it cannot make. Our CLI then makes it, untimed.
    """

    async def times_s(api_cli: Command, actions: Sequence[Action | None]) -> list[float]:
        changes = zip(steps.values(), actions, commands(bench.ours.cli), strict=True)
        return [await _until_running(api_cli, *state, own or other).time_s() for state, own, other in changes]

    ours: dict[str, Sequence[Action | None]] = {
        "CLI": commands(bench.ours.cli),
        "Docker API": commands(bench.api_cli),
        **others,
    }
    sides = [*((bench.api_cli, actions) for actions in ours.values()), (bench.docker.cli, commands(bench.docker.cli))]
    rounds = [[await times_s(*side) for side in sides] for _ in range(bench.rounds)]
    for step, work in enumerate(steps):
        *medians_s, peer_s = (median([times[side][step] for times in rounds]) for side in range(len(sides)))
        for (interface, actions), ours_s in zip(ours.items(), medians_s, strict=True):
            if actions[step]:
                bench.record(work, interface, ours_s, "Docker", peer_s)


async def services(bench: Bench) -> None:
    calls = bench.ours.node.client.services
    steps = {
        "service create": ("1", 1),
        f"scale from 1 to {REPLICAS}": ("1", REPLICAS),
        f"update, {REPLICAS} replicas": ("2", REPLICAS),
        f"rollback, {REPLICAS} replicas": ("1", REPLICAS),
        f"scale from {REPLICAS} to 1": ("1", 1),
        "service rm": ("1", 0),
    }
    at_once = ("--update-parallelism=0", "--rollback-parallelism=0")
    lines = (
        (*_CREATE, "--name=web", f"--container-label={_MARK}=1", *at_once, IMAGE, *IDLE),
        ("service", "scale", "--detach", f"web={REPLICAS}"),
        ("service", "update", "--detach", "--no-resolve-image", f"--container-label-add={_MARK}=2", "web"),
        ("service", "rollback", "--detach", "web"),
        ("service", "scale", "--detach", "web=1"),
        ("service", "rm", "web"),
    )

    def task(version: str) -> TaskSpec:
        return TaskSpec(container=ContainerSpec(image=IMAGE, args=IDLE, labels={_MARK: version}))

    async def rollback() -> None:
        await calls.rollback((await calls.get("web")).service)

    policy = UpdateConfig(parallelism=0, is_said=True)
    client: Sequence[Action | None] = (
        partial(calls.create, ServiceSpec(name="web", task=task("1"), update=policy, rollback=policy)),
        partial(calls.scale, "web", REPLICAS),
        partial(calls.modify, "web", lambda spec: replace(spec, task=task("2"))),
        rollback,
        partial(calls.scale, "web", 1),
        partial(calls.remove, "web"),
    )
    async with signed_in(bench) as dashboard:
        act = partial(_act, bench, dashboard, "web")
        forms: Sequence[Action | None] = (
            None,
            partial(act, "scale", REPLICAS),
            None,
            partial(act, "rollback"),
            partial(act, "scale", 1),
            None,
        )
        others = {"client": client, "dashboard": forms}
        await _compare_changes(bench, steps, lambda cli: [partial(run, *cli, *line) for line in lines], others)
        await _create_and_remove(bench)
        await _listings(bench, dashboard)


async def _act(bench: Bench, dashboard: Dashboard, ref: str, action: str, replicas: int = 0) -> None:
    service = (await bench.ours.node.client.services.get(ref)).service
    path = f"/actions/{action}/{service.id}"
    expect(await dashboard.count('"message"', path, replicas=replicas, revision=service.spec_revision), 1)


async def stacks(bench: Bench) -> None:
    for count in (1, STACK_SERVICES):
        await _stack(bench, count)


async def _stack(bench: Bench, count: int) -> None:
    files = {version: bench.scratch / f"compose{version}.yaml" for version in "12"}
    for version, file in files.items():
        service = {"image": IMAGE, "command": IDLE, "labels": {_MARK: version}}
        file.write_text(json.dumps({"services": {f"app{number}": service for number in range(count)}}))

    def deploy(cli: Command, version: str) -> Action:
        return partial(run, *cli, "stack", "deploy", "--detach", "--resolve-image=never", "-c", files[version], "shop")

    def call(version: str) -> Action:
        options = DeployOptions("shop", bench.scratch, {}, files=[files[version]], resolve_image="never", detach=True)
        return partial(deploy_stack, bench.ours.node.client, options)

    async def remove(cli: Command) -> None:
        async def is_gone() -> bool:
            return "shop_default" not in await run(*cli, "network", "ls")

        await run(*cli, "stack", "rm", "shop")
        if cli != bench.ours.cli:  # Docker's CLI does not wait, and the next deploy would fail
            await _poll(is_gone)

    def commands(cli: Command) -> list[Action]:
        return [deploy(cli, "1"), deploy(cli, "2"), partial(remove, cli)]

    size = f"{count} services" if count > 1 else "1 service"
    steps = {f"stack deploy, {size}": ("1", count), f"stack update, {size}": ("2", count), f"stack rm, {size}": ("", 0)}
    await _compare_changes(bench, steps, commands, {"client": (call("1"), call("2"), None)})
    if count > 1:
        await _plan_and_rollback(bench, count, files["2"], partial(deploy, bench.ours.cli))


async def _plan_and_rollback(bench: Bench, count: int, file: Path, deploy: Callable[[str], Action]) -> None:
    """Time the commands that Docker lacks."""
    cli, client = bench.ours.cli, bench.ours.node.client

    async def deploy_and_wait(version: str) -> None:
        await _until_running(bench.api_cli, version, count, deploy(version)).action()
        await run(*cli, "stack", "wait", "shop")

    await deploy_and_wait("1")
    rollbacks: Mapping[str, Action] = {
        "CLI": partial(run, *cli, "stack", "rollback", "--detach", "shop"),
        "client": partial(client.services.rollback_stack, "shop"),
    }
    trials = {
        name: Trial(_until_running(bench.api_cli, "1", count, action).action, partial(deploy_and_wait, "2"))
        for name, action in rollbacks.items()
    }
    await bench.compare(f"stack rollback, {count} services", trials)
    unchanged = partial(run, *cli, "stack", "plan", "--resolve-image=never", "-c", file.with_stem("compose1"), "shop")
    await bench.compare(f"stack plan, {count} services", {"CLI": Trial(unchanged)})  # it fails if it finds a change


async def logs(bench: Bench) -> None:
    await container_logs(bench)
    async with signed_in(bench) as dashboard:
        await _service_logs(bench, dashboard)


async def _service_logs(bench: Bench, dashboard: Dashboard) -> None:
    await on_both(bench, *_CREATE, "--name=talker", "--log-driver=json-file", KEEP_LOG, IMAGE, "sh", "-c", PRINT_LOG)
    await wait_for_log(bench, "service", "logs", "talker")
    command, every, matches = ("service", "logs", "talker"), LOG_LINES + 1, LOG_LINES // 1000

    def client(wanted: int, **options: Any) -> Trial:
        async def count() -> int:
            return sum([len(batch.lines) async for batch in bench.ours.node.client.search_logs("talker", **options)])

        return counted(count, wanted)

    def download(wanted: int, text: str) -> Trial:
        return counted(partial(dashboard.count, "\n", "/logs/download", service="talker", q=text), wanted)

    await bench.compare_commands(
        "service logs, the last 100 lines", printing(100, *command, "--tail=100"), {"client": client(100, tail=100)}
    )
    others = {"client": client(every), "dashboard": download(every, "")}
    await bench.compare_commands(f"service logs, {LOG_LINES} lines", printing(every, *command), others)
    search = {
        "CLI": printing(matches, *command, "--grep=1.1 503")(bench.ours.cli),
        "client": client(matches, grep="1.1 503"),
        "dashboard": download(matches, "1.1 503"),
    }
    pipeline = printing(matches, *bench.docker.cli, *command)(("sh", "-c", '"$@" | grep "1.1 503"', "sh"))
    await bench.compare(f"service logs, a search of {LOG_LINES} lines", search, ("Docker and grep", pipeline))


async def _create_and_remove(bench: Bench) -> None:
    client, file = bench.ours.node.client, bench.scratch / "data"
    file.write_bytes(data := bytes(range(256)) * 1600)
    creations: Mapping[str, tuple[Sequence[str | Path], Callable[[], Awaitable[object]]]] = {
        "secret": (("new", file), partial(client.secrets.create, SecretSpec(name="new", data=data))),
        "config": (("new", file), partial(client.configs.create, ConfigSpec(name="new", data=data))),
        "network": (("--driver=overlay", "new"), partial(client.networks.create, NetworkSpec(name="new"))),
    }

    def create(noun: str, cli: Command, action: Action | None = None) -> Trial:
        command = partial(run, *cli, noun, "create", *creations[noun][0])
        return Trial(action or command, after=partial(run, *cli, noun, "rm", "new"))  # which fails if there is none

    for noun, (_, call) in creations.items():
        await bench.compare_commands(
            f"{noun} create", partial(create, noun), {"client": create(noun, bench.api_cli, call)}
        )


async def _listings(bench: Bench, dashboard: Dashboard) -> None:
    """Time the listings of services, of their tasks, which no node can run, and of secrets and configs."""
    client, names = bench.ours.node.client, [f"app{number}" for number in range(LISTED)]
    task = {"ContainerSpec": {"Image": IMAGE}, "Placement": {"Constraints": ["node.labels.zone==none"]}}
    for cli in (bench.api_cli, bench.docker.cli):
        with connect(cli) as api:
            for name in names:
                mode = {"Replicated": {"Replicas": LISTED if name == "app0" else 1}}
                await api.call("POST", "/services/create", {"Name": name, "TaskTemplate": task, "Mode": mode})
                await api.call("POST", "/secrets/create", {"Name": name, "Data": "c2VjcmV0"})
    big = TaskFilter(service_ids=((await client.services.get("app0")).service.id,))

    async def get_each() -> Sequence[object]:
        return [await client.services.get(name) for name in names]

    async def length(call: Callable[[], Awaitable[Sequence[object]]]) -> int:
        return min(len(await call()), LISTED)

    for work, args, call, page in (
        ("service ls", ("service", "ls", "--filter=name=app"), client.services.list, "/services"),
        ("service ps", ("service", "ps", "app0"), partial(client.tasks.list, big), "/services/app0"),
        ("service inspect", ("service", "inspect", "--format={{.ID}}", *names), get_each, ""),
        ("secret ls", ("secret", "ls"), client.secrets.list, "/secrets"),
    ):
        others = {"client": counted(partial(length, call), LISTED)}
        others |= {"dashboard": dashboard.showing("app0", page)} if page else {}
        await bench.compare_commands(f"{work}, {LISTED}", printing(LISTED + bool(page), *args), others)
    pages = {f"dashboard {path}": dashboard.showing("app", path) for path in ("/", "/events", "/search?q=app")}
    await bench.compare(f"other pages, {LISTED} services", pages)
