"""Runs events one after another on one production, and measures each."""

from __future__ import annotations

import contextlib
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final

from scripts.trial import accounting, images
from scripts.trial.accounting import Period, Result
from scripts.trial.deployment import TrialError
from scripts.trial.events import Event
from scripts.trial.hosts import Hosts
from scripts.trial.production import CLUSTER, Production
from swarmpy.errors import SwarmError
from tests.support.backup_servers import s3_server

_FAILURES: Final = (TrialError, SwarmError, TimeoutError)


async def run_trial(events: Sequence[Event], output: Path, results: list[Result], *, mesh: bool) -> None:
    """Append each event's result to `results`. Stop after an event from which the production does not recover."""
    async with Hosts(mesh=mesh) as hosts, running_production(hosts, output) as production:
        async for result in run_events(production, events):
            results.append(result)
            print(f"{result.event}: {'; '.join(accounting.violations(result)) or 'ok'}", flush=True)


@contextlib.asynccontextmanager
async def running_production(
    hosts: Hosts, output: Path, *, stacks: Path = images.EXAMPLE, slowdown: float = 1.0
) -> AsyncIterator[Production]:
    """Deploy the production on a new swarm, and yield it once it is healthy under load. Save its logs on exit."""
    (storage := hosts.root / "storage").mkdir()
    with s3_server(storage, hosts.storage) as bucket:
        production = Production(hosts, bucket, output, stacks, slowdown=slowdown)
        try:
            print("Deploying the stacks.", flush=True)
            await production.deploy()
            async with production.load():
                await production.wait_until_healthy()
                yield production
        finally:
            await production.save_logs()


async def run_events(production: Production, events: Sequence[Event]) -> AsyncIterator[Result]:
    """Yield each event's result. Stop after an event from which the production does not recover."""
    missed: set[str] = set()
    for event in events:
        await _prepare(production, event)
        production.note(f"===== {event.name}")
        start_s, errors, loss, lost = time.time(), [], None, None
        gone: set[str] = set()
        empty_starts: list[str] = []
        try:
            loss = await event.run(production)
        except _FAILURES as error:
            errors.append(str(error))
        try:
            await production.wait_until_healthy()
            read_at_s = time.time()
            stored = await production.stored_keys()
            empty_starts = await production.new_empty_starts()
            gone = accounting.lost_writes(production.operations(), stored, read_at_s) - missed
            durable = accounting.recoverable(production.operations(), production.after_backups)
            lost = gone & {operation.key for operation in durable}
        except _FAILURES as error:
            errors.append(str(error))
        period, operations = Period(start_s, time.time()), production.operations()
        writes = accounting.traffic(operations, accounting.WRITING_CLIENTS, period)
        yield Result(
            event.name,
            event.keeps_serving,
            web=accounting.traffic(operations, accounting.WEB_CLIENTS, period),
            patroni=accounting.traffic(operations, ["patroni"], period),
            acknowledged=writes.sent - writes.failed,
            lost=None if lost is None else len(lost),
            hang=accounting.longest_hang(operations, loss.down) if loss else None,
            rerouting=accounting.rerouting(operations, loss) if loss else None,
            errors=tuple(errors),
            after_backup=len(gone.difference(lost or ())),
            empty_starts=tuple(empty_starts),
        )
        if lost is None:
            return
        missed |= gone


async def _prepare(production: Production, event: Event) -> None:
    """Give every host a web replica, and move Patroni's primary, so that an event hits the same things in each run."""
    if len({task.node_id for task in await production.ready_tasks("shop_web")}) < len(production.hosts.nodes):
        await production.cli("service", "rebalance", "shop_web")
        await production.wait_until_healthy()
    if event.primary_on:
        host = event.primary_on(production)
        await production.switch_over(CLUSTER, host)
        await production.wait_until_healthy()
        if await production.host_of(await production.primary(CLUSTER)) is not host:
            raise TrialError(f"could not move Patroni's primary to {host.name}")
