"""Renewal of the node's certificate at a random point between 50 and 80% of its lifetime."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import grpc
import grpc.aio
import msgspec
import structlog

from swarmpy.api.v1 import node_pb2 as pb
from swarmpy.api.v1 import node_pb2_grpc
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.states import NodeRole
from swarmpy.rpc.dial import manager_channel, unix_channel
from swarmpy.rpc.status import to_error
from swarmpy.security.identity import Identity
from swarmpy.util.backoff import exponential_s
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.concurrency.activities import attempt

log = structlog.get_logger()

MAX_CHECK_INTERVAL_S: Final = 60.0
"""The maximum time between checks of whether renewal is due. The wall clock can jump, especially soon after boot."""
RETRY_S: Final = 60.0
RETRY_OVERDUE_S: Final = 0.5
RETRY_OVERDUE_MAX_S: Final = 8.0
"""Initial and maximum backoff after an urgent renewal fails. Each attempt starts a process."""
CALL_DEADLINE_S: Final = 10.0


def renewal_at(identity: Identity, fraction: float) -> float:
    """Return the wall time at which to renew. `fraction` (0 to 1) picks a point between 50 and 80% of the lifetime."""
    lifetime_s = identity.expires_at - identity.issued_at
    return identity.issued_at + lifetime_s * (0.5 + 0.3 * fraction)


def ordered_managers(identity: Identity) -> list[str]:
    """Return the manager addresses (host:port) in the order to try them.

    The node's own manager comes last: if it was removed from Raft, it cannot reach a leader and is slow to fail.
    """
    return sorted(identity.managers, key=lambda address: address == identity.advertise_addr)


class NodeCertificateRenewer:
    """Renews the node's certificate when it is due."""

    def __init__(
        self,
        clock: Clock,
        rng: random.Random,
        identity: Callable[[], Identity],
        renew: Callable[[Identity], Awaitable[Identity]],
        save: Callable[[Identity], Awaitable[None]],
        is_overdue: Callable[[], bool] = lambda: False,
    ) -> None:
        """
        Args:
            renew: requests a new certificate from a manager (see `request_renewal`); raises `SwarmError`.
            save: stores the renewed identity.
            is_overdue: returns whether the certificate is out of date, for example after a role change.
        """
        self._clock = clock
        self._rng = rng
        self._fraction = rng.random()
        self._identity = identity
        self._renew = renew
        self._save = save
        self._is_overdue = is_overdue
        self._wake = asyncio.Event()
        self._max_delay_s = 0.0

    def trigger(self, within_s: float = 0.0) -> None:
        """Check whether a renewal is due, after a random delay of up to `within_s`.

        The delay keeps all nodes from renewing at the same moment.
        """
        self._max_delay_s = within_s
        self._wake.set()

    async def run(self) -> None:
        """Renew the certificate whenever due, until cancelled. Failures are logged and retried within a minute."""
        failures = 0
        while True:
            self._wake.clear()
            max_delay_s, self._max_delay_s = self._max_delay_s, 0.0
            if max_delay_s:
                await self._clock.sleep(self._rng.random() * max_delay_s)
            overdue, now_s = self._is_overdue(), self._clock.now()
            wait_s = renewal_at(self._identity(), self._fraction) - now_s
            if wait_s > 0 and self._identity().is_valid_at(now_s) and not overdue:
                await wait_with_timeout(self._clock, min(wait_s, MAX_CHECK_INTERVAL_S), self._wake.wait())
                continue
            try:
                with attempt(Activity.CERTIFICATE):
                    renewed = await self._renew(self._identity())
                    # The list of managers may have changed meanwhile.
                    await self._save(msgspec.structs.replace(renewed, managers=self._identity().managers))
            except SwarmError as error:
                log.warning("certificate_renewal_failed", reason=error.message, expires_at=self._identity().expires_at)
                failures += 1
            else:
                failures = 0
                log.info("certificate_renewed", expires_at=self._identity().expires_at)
            # Always pause, so that a very short-lived certificate is not renewed in a tight loop.
            overdue_s = exponential_s(max(failures - 1, 0), base_s=RETRY_OVERDUE_S, cap_s=RETRY_OVERDUE_MAX_S)
            await self._clock.sleep(overdue_s)
            if not overdue:
                await wait_with_timeout(self._clock, RETRY_S - overdue_s, self._wake.wait())


async def request_renewal(identity: Identity, clock: Clock, own_manager: Path | None = None) -> Identity:
    """Return the identity with a new key and certificate from the first manager that issues a currently valid one.

    The new identity trusts the root CA that this manager returns, which may have been rotated.

    Args:
        own_manager: the local socket of this node's manager, if any. It is used when the current certificate is not
            valid, because no manager accepts such a certificate over TLS. The local manager then decides from its
            stored state.

    Raises:
        SwarmError: the error from the last manager tried.
    """
    # Imported lazily: it takes 12 MB that a running node does not need.
    from swarmpy.security.x509 import check_issued, new_csr_pem, new_key_pem, valid_from, validity

    key_pem = new_key_pem()
    request = pb.RenewCertificateRequest(csr_pem=new_csr_pem(key_pem), takes_chain=True)

    async def request_from(channel: grpc.aio.Channel, *, may_be_starting: bool = False) -> Identity:
        async with channel:
            try:
                response = await node_pb2_grpc.CAStub(channel).RenewCertificate(
                    request, timeout=CALL_DEADLINE_S, wait_for_ready=may_be_starting
                )
            except grpc.RpcError as error:
                raise to_error(error) from error
        check_issued(response.certificate_pem, response.root_pem, key_pem)
        issued_at, expires_at = validity(response.certificate_pem)
        return msgspec.structs.replace(
            identity,
            role=NodeRole(response.role),
            key_pem=key_pem,
            cert_pem=response.certificate_pem,
            root_pem=response.root_pem,
            former_root_pem=identity.former_root_pem if response.root_pem == identity.root_pem else identity.root_pem,
            valid_from=valid_from(response.certificate_pem),
            issued_at=issued_at,
            expires_at=expires_at,
            issuer=response.issuer,
        )

    failure: SwarmError | None = None
    for address in ordered_managers(identity):
        try:
            renewed = await request_from(manager_channel(identity, address))
        except SwarmError as error:
            failure = error
            continue
        if renewed.is_valid_at(clock.now()):
            return renewed
        # Using this certificate would lock the node out of all managers whose clocks are correct.
        failure = precondition(
            f"the certificate issued by {address} is not valid at the current local time; check the clocks of both "
            "machines"
        )
    if own_manager is not None and not identity.is_valid_at(clock.now()):
        return await request_from(unix_channel(own_manager), may_be_starting=True)
    assert failure is not None, "an identity must list at least one manager"
    raise failure
