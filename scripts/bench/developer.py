"""A developer's machine, which deploys to a swarm of simulated hosts through the user port."""

from __future__ import annotations

import asyncio
import os
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.bench.application import BASE, Application
from scripts.cluster import STOP_TASKS, Cluster, Namespaces, NodeLocation, until
from scripts.cluster.node import PROGRAM, RELEASE_VARIABLE
from swarmpy.model.spec.swarm_image import repository
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task
from swarmpy.worker.machine.namespace import open_in

STACK: Final = "shop"
SERVICE: Final = f"{STACK}_web"
CLIENT_HOST_NUMBER: Final = 100
TIMEOUT_S: Final = 1200.0
USER_PORT: Final = 2376
_CLI: Final = f"{os.environ[RELEASE_VARIABLE]}/bin/swarmpy" if RELEASE_VARIABLE in os.environ else str(PROGRAM)


@dataclass(frozen=True)
class Deployment:
    """The time from a built image until all tasks ran it, and until the first did; the bytes that left the client."""

    seconds: float
    first_task_s: float
    sent_bytes: int


async def wait_for_rollout(
    count_running: Callable[[], Awaitable[tuple[int, int]]], replicas: int, started_s: float
) -> tuple[float, float]:
    """Return the seconds from `started_s` until only new tasks run, and until the first new task does.

    Args:
        count_running: returns the numbers of new and of old tasks that are running.
    """
    first_at_s = 0.0

    async def are_replaced() -> bool:
        nonlocal first_at_s
        new_count, old_count = await count_running()
        if new_count and not first_at_s:
            first_at_s = time.monotonic()
        return (new_count, old_count) == (replicas, 0)

    await until(are_replaced, what="all tasks are replaced", deadline_s=TIMEOUT_S)
    return time.monotonic() - started_s, first_at_s - started_s


class Host:
    """Runs commands in a network namespace of its own, so that its interface counts all that they send."""

    def __init__(self, location: NodeLocation, environ: Mapping[str, str]) -> None:
        self.location, self.environ = location, dict(environ)
        self.last_pid = 0

    async def run(self, *command: str, mark: str = "") -> float:
        """Run a command. Return the monotonic time of its last line that starts with `mark`, or else of its end."""
        process = await asyncio.create_subprocess_exec(
            *self.location.nsenter, *command, env=self.environ, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        assert process.stdout is not None, "it is a pipe"
        self.last_pid = process.pid
        lines, marked_at_s = [], 0.0
        async for line in process.stdout:
            lines.append(line.decode())
            if mark and lines[-1].startswith(mark):
                marked_at_s = time.monotonic()
        if await process.wait() or (mark and not marked_at_s):
            raise RuntimeError(f"`{' '.join(command)}` failed:\n{''.join(lines[-20:])}")
        return marked_at_s or time.monotonic()

    def sent_bytes(self) -> int:
        """Return the bytes that the host's interface has sent, including all headers."""
        table = open_in(self.location.netns, Path("/proc/thread-self/net/dev").read_text)
        (row,) = (line.partition(":")[2].split() for line in table.splitlines() if line.split()[0].startswith("eth0:"))
        return int(row[8])


class Developer:
    """Deploys an application as a deployer of its stack, with one task on each node."""

    def __init__(self, cluster: Cluster, host: Host, app: Application) -> None:
        self.cluster, self.host, self._app = cluster, host, app

    async def deploy_change(self) -> Deployment:
        self._app.edit()
        before_bytes = self.host.sent_bytes()
        times_s = await self._deploy("build: .", "--build", "--builder=buildah", mark="Built ")
        return Deployment(*times_s, self.host.sent_bytes() - before_bytes)

    async def deploy_image(self, name: str, builder: str) -> Deployment:
        """Upload an image that a builder has, and deploy it."""
        before_bytes, started_s = self.host.sent_bytes(), time.monotonic()
        await self.host.run(_CLI, "image", "push", "--swarm", f"--stack={STACK}", f"--builder={builder}", name)
        source = f"image: {repository(STACK, name.rpartition('/')[2].partition(':')[0])}"
        deployment = Deployment(*await self._deploy(source, started_s=started_s), self.host.sent_bytes() - before_bytes)
        if len({task.node_id for task in await self.running_tasks()}) < len(self.cluster.nodes):
            raise RuntimeError("a node has no task, so it has not fetched the image")
        return deployment

    async def remove_stack(self) -> None:
        await self.host.run(_CLI, "stack", "rm", STACK)

    async def _deploy(self, source: str, *options: str, mark: str = "", started_s: float = 0.0) -> tuple[float, float]:
        """Deploy the stack, and return the result of `wait_for_rollout`. The clock starts at `started_s` or `mark`."""
        replicas = len(self.cluster.nodes)
        old_ids = {task.id for task in await self.cluster.client.tasks.list()}
        deploy = ("stack", "deploy", *options, "--detach", "-c", self._app.write_stack(source, replicas), STACK)
        marked_at_s = await self.host.run(_CLI, *deploy, mark=mark)

        async def count_running() -> tuple[int, int]:
            ids = {task.id for task in await self.running_tasks()}
            return len(ids - old_ids), len(ids & old_ids)

        return await wait_for_rollout(count_running, replicas, started_s or marked_at_s)

    async def running_tasks(self) -> list[Task]:
        return [task for task in await self.cluster.client.tasks.list() if task.state is TaskState.RUNNING]


async def load_base(app: Application) -> None:
    """Put the base image into the application's buildah storage."""
    command = ("buildah", "pull", "--quiet", f"oci-archive:{app.base_archive}")
    pulled = await asyncio.to_thread(subprocess.check_output, command, env=app.environ, text=True)
    await asyncio.to_thread(subprocess.check_call, ("buildah", "tag", pulled.strip(), BASE), env=app.environ)


@asynccontextmanager
async def developer_with_swarm(app: Application, nodes: int) -> AsyncIterator[Developer]:
    """Start a swarm with one manager, and a host that has nothing but a token for it."""
    network = Namespaces()
    async with Cluster(workers=nodes - 1, network=network, options=(*STOP_TASKS, "--containerd", "")) as cluster:
        await cluster.manager.cli("swarm", "update", f"--user-port={USER_PORT}")
        grant = ("--role=deployer", f"--stack={STACK}", "--allow=managers")  # so that all nodes run tasks
        token = await cluster.manager.cli("token", "create", *grant, "dev")
        access = {"SWARMPY_HOST": cluster.manager.address, "SWARMPY_TOKEN": token.out.strip()}
        await until(lambda: USER_PORT in cluster.manager.listening_ports(), what="the user port is open")
        yield Developer(cluster, Host(network.locate(CLIENT_HOST_NUMBER), app.environ | access), app)
