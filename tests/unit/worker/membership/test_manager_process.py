"""Tests of controlling the manager process through the supervisor."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.security.identity import Identity
from swarmpy.util.clock import Clock, SystemClock
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.manager_process import (
    CONTACT_TIMEOUT_S,
    LEAVE_DEADLINE_S,
    LEAVE_TOTAL_TIMEOUT_S,
    MAX_START_S,
    START_DEADLINE_S,
    ManagerProcess,
)
from tests.support.clock import FakeClock
from tests.support.health_server import FakeHealth, manager_socket
from tests.support.membership_server import first_manager_identity, membership_server
from tests.support.supervisor import FakeSupervisor, run_fake_supervisor

NOBODY = "127.0.0.1:1"


@pytest.fixture
async def supervisor(tmp_path: Path) -> AsyncIterator[FakeSupervisor]:
    async with run_fake_supervisor(tmp_path) as made:
        yield made


@pytest.fixture
async def health(tmp_path: Path) -> AsyncIterator[FakeHealth]:
    async with manager_socket(tmp_path) as made:
        yield made


def process_at(tmp_path: Path, clock: Clock) -> ManagerProcess:
    return ManagerProcess(NodeEnvironment(tmp_path, "127.0.0.1", "127.0.0.1", "m9", "boot"), clock)


@pytest.fixture
def process(tmp_path: Path) -> ManagerProcess:
    return process_at(tmp_path, SystemClock())


@pytest.fixture(scope="module")
def identity() -> Identity:
    return first_manager_identity()


def refuse(tmp_path: Path) -> None:
    (tmp_path / "run" / "manager.error").write_text("manager: this node is to be a worker: promote it first\n")


async def test_start_waits_until_the_manager_serves(
    process: ManagerProcess, supervisor: FakeSupervisor, health: FakeHealth
) -> None:
    def begin() -> None:
        health.serving = True

    supervisor.on_start = begin
    await process.start()
    assert (supervisor.calls, await process.is_serving(), await process.member_id()) == (["run"], True, 3)


async def test_start_raises_the_managers_refusal(
    process: ManagerProcess, supervisor: FakeSupervisor, tmp_path: Path
) -> None:
    supervisor.on_start = lambda: refuse(tmp_path)
    with pytest.raises(SwarmError, match=r"^this node is to be a worker: promote it first$") as caught:
        await process.start()
    assert caught.value.code is Code.FAILED_PRECONDITION


@pytest.mark.slow
async def test_manager_waiting_for_peers_is_left_running(
    tmp_path: Path, supervisor: FakeSupervisor, health: FakeHealth
) -> None:
    clock = FakeClock()
    with pytest.raises(
        SwarmError, match=r"is not serving after \d+ s: it is waiting for the other managers; see"
    ) as caught:
        await clock.run_until_complete(process_at(tmp_path, clock).start())
    assert (caught.value.code, caught.value.retryable, supervisor.calls) == (Code.UNAVAILABLE, False, ["run"])


async def test_start_fails_early_if_peers_cannot_reach_the_manager(
    tmp_path: Path, supervisor: FakeSupervisor, health: FakeHealth
) -> None:
    clock, health.term = FakeClock(), 0
    began_s = clock.monotonic()
    with pytest.raises(SwarmError, match=r"^no other manager can reach this one at 10\.9\.9\.9:2377: allow") as caught:
        await clock.run_until_complete(process_at(tmp_path, clock).start("10.9.9.9:2377"))
    assert (caught.value.code, caught.value.retryable) == (Code.UNAVAILABLE, False)
    assert CONTACT_TIMEOUT_S <= clock.monotonic() - began_s < START_DEADLINE_S


@pytest.mark.parametrize(("rounds", "least_s"), [(0, START_DEADLINE_S), (3, 4 * START_DEADLINE_S), (99, MAX_START_S)])
async def test_start_waits_while_the_manager_makes_progress(
    tmp_path: Path, supervisor: FakeSupervisor, rounds: int, least_s: float
) -> None:
    clock = FakeClock()
    began_s, worked = clock.monotonic(), itertools.chain(range(1, rounds + 1), itertools.repeat(rounds))
    place = NodeEnvironment(tmp_path, "127.0.0.1", "127.0.0.1", "m9", "boot")
    with pytest.raises(SwarmError, match=r"is not serving after \d+ s: it is still loading; see"):
        await clock.run_until_complete(ManagerProcess(place, clock, lambda _: next(worked)).start())
    assert least_s <= clock.monotonic() - began_s < least_s + 2 * START_DEADLINE_S


async def test_start_fails_if_the_manager_is_crash_looping(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    supervisor.restarts = 2
    clock = FakeClock()
    with pytest.raises(SwarmError, match=r"is not serving after 4\d s: it exited and is being restarted; see"):
        await clock.run_until_complete(process_at(tmp_path, clock).start())


async def test_manager_without_a_socket_is_not_serving(process: ManagerProcess) -> None:
    assert (await process.is_serving(), await process.member_id()) == (False, None)


async def test_erase_waits_for_exit_and_deletes_the_state(process: ManagerProcess, supervisor: FakeSupervisor) -> None:
    (process.directory / "raft").mkdir(parents=True)
    (process.directory / "raft" / "log").write_bytes(b"entries")
    supervisor.runs, supervisor.slow = True, 3
    await process.erase()
    assert (supervisor.calls, supervisor.slow, process.directory.exists()) == (["stop"], -1, False)
    await process.erase()


async def test_state_is_kept_if_the_manager_does_not_exit(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    clock = FakeClock()
    process = process_at(tmp_path, clock)
    process.directory.mkdir()
    supervisor.runs, supervisor.slow = True, 1_000_000
    with pytest.raises(SwarmError, match=r"the manager has not exited after 15 s: see the log of swarmpyd"):
        await clock.run_until_complete(process.erase())
    assert process.directory.exists()


async def test_run_and_restart_do_not_wait(process: ManagerProcess, supervisor: FakeSupervisor) -> None:
    await process.run()
    await process.restart()
    assert supervisor.calls == ["run", "restart manager"]


async def test_supervisor_error_is_propagated(process: ManagerProcess, supervisor: FakeSupervisor) -> None:
    supervisor.refusal = "swarmpyd is stopping"
    with pytest.raises(SwarmError, match="swarmpyd is stopping"):
        await process.run()


async def test_leave_uses_the_first_manager_that_responds(process: ManagerProcess, identity: Identity) -> None:
    async with membership_server(identity) as other:
        knows = msgspec.structs.replace(identity, managers=(NOBODY, other.address))
        await process.leave_raft_group(knows, lambda: "r1")
        assert [request.request_id for request in other.leaves] == ["r1"]


async def test_leave_tries_the_own_manager_last(process: ManagerProcess, identity: Identity) -> None:
    async with membership_server(identity) as own, membership_server(identity) as other:
        at = {"advertise_addr": own.address, "listen_addr": own.address}
        knows = msgspec.structs.replace(identity, managers=(own.address, other.address), **at)
        await process.leave_raft_group(knows, lambda: "r1")
        assert (len(own.leaves), len(other.leaves)) == (0, 1)


async def test_leave_times_out_if_managers_hang(tmp_path: Path, identity: Identity) -> None:
    class Late(FakeClock):
        """So much has passed whenever it is looked at."""

        def monotonic(self) -> float:
            self.late_s = getattr(self, "late_s", 0.0) + LEAVE_DEADLINE_S
            return self.late_s

    async with membership_server(identity) as other:
        other.refusals = [SwarmError(Code.UNAVAILABLE, f"no answer {number}") for number in range(9)]
        knows = msgspec.structs.replace(identity, managers=(other.address,) * 9)
        with pytest.raises(SwarmError, match="no answer"):
            await process_at(tmp_path, Late()).leave_raft_group(knows, lambda: "r1")
        assert 1 <= len(other.leaves) * LEAVE_DEADLINE_S <= LEAVE_TOTAL_TIMEOUT_S


async def test_refused_leave_is_not_retried(process: ManagerProcess, identity: Identity) -> None:
    async with membership_server(identity) as other:
        other.refusals = [SwarmError(Code.FAILED_PRECONDITION, "m9 is the last manager")]
        knows = msgspec.structs.replace(identity, managers=(other.address, NOBODY))
        with pytest.raises(SwarmError, match="m9 is the last manager"):
            await process.leave_raft_group(knows, lambda: "r1")
        with pytest.raises(SwarmError) as caught:
            await process.leave_raft_group(msgspec.structs.replace(identity, managers=(NOBODY,)), lambda: "r1")
        assert caught.value.code is Code.UNAVAILABLE
        with pytest.raises(SwarmError, match="this node has no known manager address"):
            await process.leave_raft_group(msgspec.structs.replace(identity, managers=()), lambda: "r1")
