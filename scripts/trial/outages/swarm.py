"""The swarm of one outage: its services, its visitors, and a record of the programs that ran."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final

from scripts.cluster import Node, until
from scripts.cluster.processes import is_running
from scripts.trial.accounting import Period
from scripts.trial.containers import Program, running_programs
from scripts.trial.deployment import Deployment, TrialError
from scripts.trial.hosts import Hosts
from scripts.trial.outages import figures
from scripts.trial.outages.figures import Figure
from scripts.trial.outages.services import Service, write_image
from swarmpy.errors import SwarmError
from swarmpy.model.states import NodeState

SETTLE_S: Final = 30.0
"""How long the swarm is observed once all nodes are back. It covers the drain and the stop of a task."""
_SAMPLE_INTERVAL_S: Final = 0.25
_START_TIMEOUT_S: Final = 120.0


class Swarm(Deployment):
    """Deploys an outage's services, and observes them from outside.

    Attributes:
        samples: the programs that ran on all hosts, with an entry for each change.
    """

    def __init__(self, hosts: Hosts, output: Path, *, max_outage_s: float) -> None:
        super().__init__(hosts, output)
        self.max_outage_s = max_outage_s
        self.services: Sequence[Service] = ()
        self.samples: list[frozenset[Program]] = []
        self._clients: list[str] = []

    async def deploy(self, services: Sequence[Service], on: Sequence[Node]) -> None:
        """Start services on these hosts. Their tasks are free to move to the others afterwards."""
        self.services = services
        write_image(archive := self.hosts.root / "image.tar")
        for node in self.hosts.nodes:
            await self.cli("image", "import", str(archive), on=node, quiet=True)
        others = [node.name for node in self.hosts.nodes if node not in on]
        for name in others:
            await self.cli("node", "update", "--availability=pause", name)
        for service in services:
            await self.cli(*service.create_command())
        await until(self._has_all_replicas, what="all replicas run", deadline_s=_START_TIMEOUT_S)
        for name in others:
            await self.cli("node", "update", "--availability=active", name)

    @contextlib.asynccontextmanager
    async def visited(self, *hosts: Node) -> AsyncIterator[None]:
        """Send requests for every route to these hosts. Enter once each client and each task has had a response."""
        routes = [service.route for service in self.services if service.route]
        self._clients = [f"{route}@{node.address}" for route in routes for node in hosts]
        expected = {*self._clients, *(program.task_id for program in self.programs(*self.services))}

        def is_serving() -> bool:
            served = [operation for operation in self.operations() if not operation.error]
            return expected <= {name for operation in served for name in (operation.client, operation.task_id)}

        async with self._visitors("scripts.trial.load.routes", ",".join(routes), *hosts):
            await until(is_serving, what="every task serves, through every host")
            yield

    def undisturbed(self, since_s: float) -> list[Figure]:
        """Return the figures of the requests since `since_s`, none of which may have failed."""
        period = Period(since_s, time.time())  # end the period now, since reading the records can take seconds
        return figures.undisturbed(self.operations(), self._clients, period)

    async def watch_programs(self) -> None:
        """Add to `samples` until canceled. Each change also goes to the transcript."""
        while True:
            self.sample()
            await asyncio.sleep(_SAMPLE_INTERVAL_S)

    def sample(self) -> int:
        """Observe the programs now, and return the index of that sample."""
        found = [program for node in self.hosts.nodes for program in running_programs(node)]
        # Keep only the programs that still run after the whole scan, so that all were running at the same moment.
        running = frozenset(program for program in found if is_running(program.pid))
        previous = self.samples[-1] if self.samples else frozenset()
        for program in sorted(running ^ previous):
            self.note(f"{'started' if program in running else 'ended'}: {program}")
        if running != previous or not self.samples:
            self.samples.append(running)
        return len(self.samples) - 1

    def programs(self, *services: Service) -> list[Program]:
        """Return the running programs of these services."""
        names = {service.name for service in services}
        return sorted(program for program in self.samples[self.sample()] if program.service in names)

    def disturbed_tasks(self, first_sample: int) -> Figure:
        """Return how many tasks have stopped, restarted or started since a sample. The limit is 0."""
        count = figures.disturbed_tasks(self.samples[first_sample:], [service.name for service in self.services])
        return Figure("tasks that were stopped or started", count, 0)

    def host(self, program: Program) -> Node:
        return next(node for node in self.hosts.nodes if node.name == program.host)

    async def settle(self) -> None:
        """Wait until all nodes are ready, and then for any task changes that their return causes."""

        async def are_ready() -> bool:
            with contextlib.suppress(SwarmError):  # there is no leader yet
                return all(row.state is NodeState.READY for row in await self.hosts.list_nodes())
            return False

        await until(are_ready, what="all nodes are ready")
        await asyncio.sleep(SETTLE_S)
        if not self._has_all_replicas():
            raise TrialError(f"the services do not have their numbers of replicas: {self.programs(*self.services)}")

    def _has_all_replicas(self) -> bool:
        return all(len(self.programs(service)) == service.replicas for service in self.services)

    async def save_logs(self) -> None:
        self.copy_host_logs()
        await self.cli("service", "ps", "--no-trunc", *(service.name for service in self.services), check=False)
        await self.cli("alert", "issues", check=False)
