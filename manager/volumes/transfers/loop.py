"""The leader's `transfers` loop, which takes each stored transfer through the steps of `plan.py`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, TypeAlias, TypeVar

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.volumes.lead_transfers import partners
from swarmpy.manager.volumes.transfers import plan
from swarmpy.manager.volumes.transfers.claims import affected_users, left_copies
from swarmpy.manager.volumes.transfers.requests import missing_sources
from swarmpy.manager.volumes.transfers.sources import NodeCalls, Source
from swarmpy.manager.volumes.users import is_away
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.model.storage.volume_transfer import TransferKind, TransferStep, VolumeTransfer
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import sanitize_text
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry
from swarmpy.util.units import format_duration

POLL_INTERVAL_S: Final = 0.2
MAX_COPYING: Final = 4
"""How many transfers fill their staging volumes at once."""
MAX_ATTEMPTS: Final = 5
RETRY_DELAY_S: Final = 2.0
REPORT_TIMEOUT_S: Final = 30.0
SLOW_PULL_S: Final = 3.0
START_TIMEOUT_S: Final = 600.0

_log: Final = structlog.get_logger()
_T = TypeVar("_T")
_Change: TypeAlias = Callable[[Transaction, VolumeTransfer], VolumeTransfer]
"""Returns a transfer's next state, and makes the other writes that belong to it."""


class _TransferError(Exception):
    """An error that fails a transfer.

    A store error must not fail the transfer. Such an error ends the loop, and the next leader repeats the step.
    """


class TransferRunner:
    """Executes the stored transfers, each in a task of its own.

    Args:
        reported_copy: takes a node's id, a volume's name and a transfer's id. If that transfer has filled the volume,
            it returns what the node has reported to this leader about the volume.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        nodes: NodeCalls,
        sources: Mapping[TransferKind, Source],
        reported_copy: Callable[[str, str, str], VolumeCopy | None],
    ) -> None:
        self._store, self._clock, self._nodes, self._sources = store, clock, nodes, sources
        self._reported_copy = reported_copy
        self._copying = asyncio.Semaphore(MAX_COPYING)
        self._started: set[str] = set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            await keep_watching("transfers", self._store, partial(self._follow, group), VOLUME_TRANSFERS)

    async def _follow(self, group: asyncio.TaskGroup, watch: Watch) -> None:
        while True:
            unfinished = {
                transfer.id for transfer in self._store.view().all(VOLUME_TRANSFERS) if not transfer.has_ended
            }
            for transfer_id in sorted(unfinished - self._started):
                group.create_task(self._execute(transfer_id))
            self._started = unfinished
            await watch.next()

    async def _execute(self, transfer_id: str) -> None:
        steps = {
            TransferStep.COPYING: self._copy,
            TransferStep.STOPPING: self._stop,
            TransferStep.SYNCING: self._sync,
            TransferStep.SWAPPING: self._swap,
            TransferStep.STARTING: self._start,
            TransferStep.CLEANING: self._clean,
        }
        while (transfer := self._store.view().get(VOLUME_TRANSFERS, transfer_id)) and not transfer.has_ended:
            _log.info("volume_transfer_step", volume=transfer.name, step=transfer.step.value, error=transfer.error)
            try:
                await race(self._raise_on_abort(transfer), steps[transfer.step](transfer))
            except _TransferError as error:
                await self._write(transfer, partial(_fail, str(error)))

    async def _raise_on_abort(self, transfer: VolumeTransfer) -> None:
        while True:
            view = self._store.view()
            if (stored := view.get(VOLUME_TRANSFERS, transfer.id)) and (reason := plan.abort_reason(view, stored)):
                raise _TransferError(reason)
            await self._clock.sleep(POLL_INTERVAL_S)

    async def _copy(self, transfer: VolumeTransfer) -> None:
        users = () if transfer.is_in_place else affected_users(self._store.view(), transfer)
        versions = list(
            {version.id: version for task, version in users if task.is_wanted and not task.iteration}.values()
        )
        prepare = partial(self._nodes.prepare, transfer, versions)
        # Do not copy again once the staging volumes are complete. If this transfer restores data for a deploy's
        # rollback, the services may have been stopped by then.
        while not transfer.is_staged:
            await self._wait(transfer, plan.turn_wait)
            try:
                await self._stage(transfer, prepare, versions)
                break
            except _TransferError:
                # Retry if the transfer now waits for another operation, which may have restarted a node.
                if not plan.turn_wait(self._store.view(), transfer):
                    raise
        if transfer.is_test:
            await self._write(transfer, partial(_enter, TransferStep.CLEANING))
            return
        is_awaited = transfer.deploy_id or transfer.lead_id
        if is_awaited and await self._write(transfer, lambda _, stored: replace(stored, is_staged=True)):
            return
        while True:
            await self._wait(transfer, lambda view, transfer: plan.stop_wait(view, transfer, self._clock.now()))
            await self._require(prepare)  # prepare the node again, since the copy may have taken hours
            if await self._write(transfer, partial(plan.stop_tasks, self._clock.now())):
                return

    async def _stage(
        self, transfer: VolumeTransfer, prepare: Callable[[], Awaitable[None]], versions: Sequence[ServiceVersion]
    ) -> None:
        if self._copying.locked():
            await self._set_message(transfer, f"waits for its turn, since {MAX_COPYING} transfers copy at once")
        async with self._copying:
            await self._set_message(transfer, "")
            await race(self._require(prepare), self._report_slow_pull(transfer, versions))
            await self._set_message(transfer, "")
            await self._require(partial(self._sources[transfer.kind].stage, transfer))

    async def _report_slow_pull(self, transfer: VolumeTransfer, versions: Sequence[ServiceVersion]) -> None:
        """If pulling takes long, show users which images the node is pulling. This runs until it is cancelled."""
        await self._clock.sleep(SLOW_PULL_S)
        if images := ", ".join(sorted({version.task.container.image for version in versions})):
            await self._set_message(transfer, f"waits for node {transfer.node_name} to pull {images}")
        await asyncio.Event().wait()

    async def _stop(self, transfer: VolumeTransfer) -> None:
        await self._wait(transfer, plan.sync_wait)
        await self._write(transfer, partial(_enter, TransferStep.SYNCING))

    async def _sync(self, transfer: VolumeTransfer) -> None:
        await self._require(partial(self._sources[transfer.kind].finish, transfer))
        await self._write(transfer, partial(_enter, TransferStep.SWAPPING))

    async def _swap(self, transfer: VolumeTransfer) -> None:
        try:
            kept, copies = await retry(
                lambda: self._retry(partial(self._swap_once, transfer)),
                self._clock,
                when=lambda error: transfer.is_in_place and error.code is not Code.NOT_FOUND,
                delay_s=RETRY_DELAY_S,
                on_retry=lambda error: self._set_message(transfer, error.message),
            )
        except SwarmError as error:
            if transfer.is_in_place and error.code is not Code.NOT_FOUND:
                raise  # the message could not be stored, which must not fail a swap that has begun
            raise _TransferError(error.message) from error
        await self._write(transfer, partial(plan.commit, kept, copies))

    async def _swap_once(self, transfer: VolumeTransfer) -> tuple[Sequence[str], dict[str, VolumeCopy]]:
        """Swap the volumes, and wait for the node's report. Return the replaced volumes' names and the new copies."""
        kept = await self._nodes.swap(transfer)
        deadline_s = self._clock.monotonic() + REPORT_TIMEOUT_S
        while (copies := self._new_copies(transfer)) is None:
            if self._clock.monotonic() >= deadline_s:
                raise SwarmError(Code.UNAVAILABLE, f"node {transfer.node_name} has not reported its new volumes")
            await self._clock.sleep(POLL_INTERVAL_S)
        return kept, copies

    def _new_copies(self, transfer: VolumeTransfer) -> dict[str, VolumeCopy] | None:
        """Return the volumes that a transfer has put in place, by name; None unless its node reports all of them."""
        found = ((name, self._reported_copy(transfer.node_id, name, transfer.id)) for name in transfer.volumes)
        copies = {name: copy for name, copy in found if copy is not None}
        copies |= dict.fromkeys(transfer.directories, VolumeCopy())  # a directory has no identity
        return copies if len(copies) == len(transfer.volumes) else None

    async def _start(self, transfer: VolumeTransfer) -> None:
        if transfer.kind is TransferKind.MOVE:
            # Under its old name, the outdated copy could still be mounted by mistake.
            await self._try_on_node(transfer.old_node_id, partial(self._nodes.set_aside, transfer))
        deadline_s = self._clock.monotonic() + START_TIMEOUT_S

        def unready(view: StoreView, transfer: VolumeTransfer) -> str:
            message = plan.start_wait(view, transfer, self._clock.now())
            if not message and transfer.kind is TransferKind.MOVE and self._new_copies(transfer) is None:
                # The old copy must not be deleted until the node has reported the new copy.
                message = f"waits for node {transfer.node_name} to report the new copy"
            if message and self._clock.monotonic() >= deadline_s:
                raise _TransferError(f"after {format_duration(START_TIMEOUT_S)}, it still {message}")
            return message

        await self._wait(transfer, unready)
        await self._write(transfer, partial(_enter, TransferStep.CLEANING))

    async def _clean(self, transfer: VolumeTransfer) -> None:
        notes = []
        if not transfer.is_committed:
            await self._try(partial(self._sources[transfer.kind].discard, transfer))
            is_source_lost = any(missing_sources(self._store.view(), transfer))
            for name in map(transfer.staging_name, transfer.volumes):
                remove = partial(self._remove_if_present, transfer.node_id, name)
                if is_source_lost:
                    notes.append(f"node {transfer.node_name} keeps whatever it has copied, in volume {name}")
                elif await self._try_on_node(transfer.node_id, remove):
                    notes.append(f"volume {name} may be left on node {transfer.node_name}, and can be removed")
        elif transfer.kind is TransferKind.MOVE and transfer.error:
            names = ", ".join(map(transfer.replaced_name, transfer.volumes))
            notes.append(f"node {transfer.old_node_name} keeps the data from before the move, in volume {names}")
        elif transfer.kind is TransferKind.MOVE:
            for volume in transfer.volumes:
                remove = partial(self._nodes.remove, transfer.old_node_id, transfer.replaced_name(volume))
                if await self._try_on_node(transfer.old_node_id, remove):
                    notes.append(f"an outdated copy of {volume} may be left on node {transfer.old_node_name}")
        if transfer.is_committed and transfer.kind is TransferKind.RESTORE:
            notes += dict.fromkeys(plan.awaited_data(self._store.view(), transfer))
        for other in () if transfer.is_follower else partners(self._store.view(), transfer):
            notes += (f"node {other.node_name} keeps the earlier data in volume {name}" for name in other.kept)
        if left := sorted({claim.location for claim in left_copies(self._store.view(), transfer)}):
            notes.append(f"what other services wrote while they lacked the data is kept in {', '.join(left)}")
        await self._write(transfer, partial(plan.end, "; ".join(notes)))

    async def _remove_if_present(self, node_id: str, volume: str) -> None:
        try:
            await self._nodes.remove(node_id, volume)
        except SwarmError as error:
            if error.code is Code.FAILED_PRECONDITION:  # the container that used it is still being removed
                raise SwarmError(Code.UNAVAILABLE, error.message) from error
            if error.code is not Code.NOT_FOUND:
                raise

    async def _try_on_node(self, node_id: str, call: Callable[[], Awaitable[object]]) -> bool:
        return is_away(self._store.view(), node_id) or await self._try(call)

    async def _try(self, call: Callable[[], Awaitable[object]]) -> bool:
        """Make an optional call to a node, and return whether the call failed. The transfer continues either way."""
        try:
            await self._retry(call)
        except SwarmError as error:
            _log.warning("volume_transfer_cleanup_failed", reason=error.message)
            return True
        return False

    async def _require(self, call: Callable[[], Awaitable[None]]) -> None:
        """Run `call` with retries, and fail the transfer if it does not succeed."""
        try:
            await self._retry(call)
        except SwarmError as error:
            raise _TransferError(error.message) from error

    async def _retry(self, call: Callable[[], Awaitable[_T]]) -> _T:
        """Repeat a call while its node is unreachable, as it is for a few seconds when its worker restarts."""
        return await retry(
            call,
            self._clock,
            when=lambda error: error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED),
            delay_s=RETRY_DELAY_S,
            attempts=MAX_ATTEMPTS,
            on_retry=lambda error: _log.info("volume_transfer_call_failed", reason=error.message),
        )

    async def _wait(self, transfer: VolumeTransfer, obstacle: Callable[[StoreView, VolumeTransfer], str]) -> None:
        """Wait until `obstacle` returns no message, and show each of its messages to users."""
        while message := obstacle(self._store.view(), transfer):
            await self._set_message(transfer, message)
            await self._clock.sleep(POLL_INTERVAL_S)

    async def _set_message(self, transfer: VolumeTransfer, message: str) -> None:
        if await self._write(transfer, lambda _, stored: replace(stored, message=sanitize_text(message))):
            # The step must not continue. `_write` has already stored why the transfer was aborted.
            raise _TransferError("it was aborted")

    async def _write(self, transfer: VolumeTransfer, change: _Change) -> bool:
        """Apply `change` to the stored transfer, and return whether the step `transfer.step` is over.

        `change` is skipped if the stored transfer is already at another step, or must be aborted.
        """

        def write(tx: Transaction) -> bool:
            stored = tx.get(VOLUME_TRANSFERS, transfer.id)
            if stored is None or stored.step is not transfer.step:
                return True
            reason = plan.abort_reason(tx, stored)
            changed = plan.failed(stored, reason) if reason else change(tx, stored)
            if changed != stored:
                tx.update(VOLUME_TRANSFERS, replace(changed, updated_at=self._clock.now()))
            return changed.step is not transfer.step

        return await self._store.update(write)


def _enter(step: TransferStep, _: Transaction, transfer: VolumeTransfer) -> VolumeTransfer:
    return replace(transfer, step=step, message="")


def _fail(error: str, _: Transaction, transfer: VolumeTransfer) -> VolumeTransfer:
    return plan.failed(transfer, error)
