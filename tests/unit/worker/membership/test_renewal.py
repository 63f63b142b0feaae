"""When a certificate is renewed, and what happens if that fails."""

from __future__ import annotations

import os
import random

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.states import Availability, NodeRole
from swarmpy.security.identity import Identity
from swarmpy.worker.membership.new_cluster import create_cluster_state
from swarmpy.worker.membership.renewal import RETRY_OVERDUE_S, NodeCertificateRenewer, ordered_managers, renewal_at
from tests.support.clock import FakeClock
from tests.support.cluster import run_control_loops

LIFE_S = 1000.0


def identity(now_s: float) -> Identity:
    founding = create_cluster_state(
        clock=FakeClock(now_s),
        random_bytes=os.urandom,
        spec=ClusterSpec(node_cert_expiry_s=LIFE_S),
        availability=Availability.ACTIVE,
        hostname="m",
        advertise_addr="127.0.0.1:1",
        listen_addr="127.0.0.1:1",
        node_addr="127.0.0.1",
    )
    return founding.identity


class Scripted:
    """A renewal whose manager is a list of what it answers; `held` gets what it keeps."""

    def __init__(self, clock: FakeClock, held: list[Identity], answers: list[Identity | SwarmError]) -> None:
        self.overdue = False
        self._clock = clock
        self._held = held
        self._answers = answers
        self.asked_at: list[float] = []
        self.renewal = NodeCertificateRenewer(
            clock, random.Random(1), lambda: held[-1], self._renew, self._keep, lambda: self.overdue
        )

    async def _renew(self, identity: Identity) -> Identity:
        self.asked_at.append(self._clock.now())
        answer = self._answers.pop(0)
        if isinstance(answer, SwarmError):
            raise answer
        return answer

    async def _keep(self, identity: Identity) -> None:
        self.overdue = identity.role is NodeRole.MANAGER and self.overdue
        self._held.append(identity)


def test_a_node_asks_its_own_manager_last() -> None:
    held = msgspec.structs.replace(identity(0.0), managers=("127.0.0.1:1", "127.0.0.3:1", "127.0.0.2:1"))
    assert ordered_managers(held) == ["127.0.0.3:1", "127.0.0.2:1", "127.0.0.1:1"]


def test_renewal_window_is_50_to_80_percent_of_the_lifetime() -> None:
    held = identity(1000.0)
    assert renewal_at(held, 0.0) == pytest.approx(1500.0)
    assert renewal_at(held, 1.0) == pytest.approx(1800.0)


async def test_certificate_is_renewed_in_its_window_with_retries() -> None:
    clock, held = FakeClock(), [identity(1000.0)]
    fresh = msgspec.structs.replace(held[0], issued_at=2000.0, expires_at=9000.0)
    scripted = Scripted(clock, held, [SwarmError(Code.UNAVAILABLE, "nobody is there"), fresh])
    async with run_control_loops(scripted.renewal):
        await clock.advance(499.0)
        assert scripted.asked_at == []
        await clock.advance(301.0 + 60.0)
        first, second = scripted.asked_at
        assert 1500.0 <= first <= 1800.0
        assert second == first + 60.0
        assert held[-1] == fresh


async def test_short_lived_certificate_is_not_renewed_in_a_tight_loop() -> None:
    clock, held = FakeClock(), [identity(0.0)]
    scripted = Scripted(clock, held, [held[0]] * 10)
    async with run_control_loops(scripted.renewal):
        await clock.advance(150.0)
        assert len(scripted.asked_at) == 3


async def test_role_mismatch_triggers_immediate_repeated_renewal() -> None:
    clock, held = FakeClock(), [identity(1000.0)]
    demoted = msgspec.structs.replace(held[0], role=NodeRole.WORKER)
    not_yet = SwarmError(Code.UNAVAILABLE, "nobody leads")
    scripted = Scripted(clock, held, [not_yet, held[0], demoted])
    async with run_control_loops(scripted.renewal):
        await clock.advance(10.0)
        assert scripted.asked_at == []
        scripted.overdue = True
        scripted.renewal.trigger()
        await clock.advance(10.0)
    assert scripted.asked_at == [1010.0, 1010.0 + RETRY_OVERDUE_S, 1010.0 + 2 * RETRY_OVERDUE_S]
    assert held[-1].role is NodeRole.WORKER


async def test_not_yet_valid_certificate_is_renewed() -> None:
    """An earlier release made it while the machine's clock was ahead, as it may be after a start."""
    clock, held = FakeClock(), [msgspec.structs.replace(identity(1_000_000.0), valid_from=None)]
    scripted = Scripted(clock, held, [identity(1000.0)])
    async with run_control_loops(scripted.renewal):
        await clock.advance(100.0)
    assert scripted.asked_at == [1000.0]


async def test_trigger_does_not_renew_a_good_certificate() -> None:
    clock, held = FakeClock(), [identity(1000.0)]
    scripted = Scripted(clock, held, [])
    async with run_control_loops(scripted.renewal):
        for _ in range(3):
            scripted.renewal.trigger()
            await clock.advance(10.0)
    assert scripted.asked_at == []


async def test_renewal_keeps_managers_added_in_the_meantime() -> None:
    clock, held = FakeClock(), [identity(1000.0)]
    scripted = Scripted(clock, held, [msgspec.structs.replace(held[0], issued_at=2000.0, expires_at=9000.0)])
    held.append(msgspec.structs.replace(held[0], managers=("m2:2377",)))
    async with run_control_loops(scripted.renewal):
        await clock.advance(900.0)
    assert (held[-1].issued_at, held[-1].managers) == (2000.0, ("m2:2377",))
