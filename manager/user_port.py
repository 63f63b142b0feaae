"""Supervision of the gateway, the child process that serves the user port while the cluster's settings enable it.

The manager binds the port and sends the gateway its certificate and the digests of the valid tokens. The gateway exits
at the end of its standard input, so it never outlives the manager.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.daemon.settings import ISOLATED_PYTHON
from swarmpy.errors import SwarmError
from swarmpy.gateway.protocol import UPDATE_INTERVAL_S, GatewaySettings, GatewayUpdate
from swarmpy.manager.ca.bootstrap import listen
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, TOKENS
from swarmpy.manager.store.view import cluster_spec, find_cluster
from swarmpy.manager.store.watch import CompactedError, next_or_deadline
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.security.user_certificates import issue_gateway_certificate
from swarmpy.security.x509 import RootCaKeyPair, new_csr_pem, new_key_pem
from swarmpy.util.addresses import Address
from swarmpy.util.aio.processes import spawn
from swarmpy.util.clock import Clock

log = structlog.get_logger()

RESTART_DELAY_S: Final = 2.0
RECOVERY_S: Final = 3.0
"""How long a gateway must run before `problem` is cleared, so that a crash loop is reported without gaps."""
STOP_TIMEOUT_S: Final = 3.0
HANG_TIMEOUT_S: Final = 30.0
"""A gateway that does not read its input for this long is restarted."""
_EXPECTED: Final = (OSError, SwarmError, ValueError)


class GatewaySupervisor:
    """Starts, updates, restarts and stops this manager's gateway.

    Args:
        listen_host, advertise_host: the hosts of the manager's own addresses, which the user port shares.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        *,
        state_dir: Path,
        node_id: str,
        listen_host: str,
        advertise_host: str,
        has_quorum: Callable[[], bool],
    ) -> None:
        self._store = store
        self._clock = clock
        self._state_dir = state_dir
        self._node_id = node_id
        self._listen_host = listen_host
        self._advertise_host = advertise_host
        self._has_quorum = has_quorum
        self._problem = ""
        self._started_s = 0.0

    @property
    def problem(self) -> str:
        """Why the port is not served; empty if it is served or disabled."""
        return self._problem

    async def run(self) -> None:
        """Run until cancelled. A failure of the gateway is reported in `problem`, and never stops the manager."""
        while True:
            port = await self._wait_until_enabled()
            try:
                async with self._start(port) as pipe:
                    while self._cluster_serving(port) is not None:
                        with contextlib.suppress(CompactedError):  # the watch fell behind, so resend everything
                            await self._send_updates(pipe, port)
            except Exception as error:  # boundary: reported as a cluster issue, on followers too
                if (problem := _describe(error)) != self._problem:
                    log.error("user_port_failed", port=port, reason=problem, exc_info=not isinstance(error, _EXPECTED))
                self._problem = problem
                await self._clock.sleep(RESTART_DELAY_S)

    def _cluster_serving(self, port: int) -> Cluster | None:
        cluster = find_cluster(self._store.view())
        return cluster if cluster is not None and cluster.spec.access.port == port else None

    async def _wait_until_enabled(self) -> int:
        while not (port := cluster_spec(self._store.view()).access.port):
            self._problem = ""
            with self._store.watch(CLUSTERS) as watch:
                await watch.wait()
        return port

    @contextlib.asynccontextmanager
    async def _start(self, port: int) -> AsyncIterator[asyncio.StreamWriter]:
        address = Address(self._listen_host, port)
        with await listen(address, "users") as listener:
            command = (*ISOLATED_PYTHON, "-m", "swarmpy.gateway", str(self._state_dir), str(listener.fileno()))
            gateway = await spawn(
                *command,
                grace_s=STOP_TIMEOUT_S,
                is_node_process=True,
                stdin=asyncio.subprocess.PIPE,
                pass_fds=(listener.fileno(),),
            )
        async with gateway as process:
            assert process.stdin is not None
            self._started_s = self._clock.monotonic()
            log.info("user_port_serving", address=str(address), pid=process.pid)
            yield process.stdin

    async def _send_updates(self, pipe: asyncio.StreamWriter, port: int) -> None:
        """Send the gateway its settings and all token digests, and then stream changes to it.

        Return when the gateway needs new settings or another port.
        """
        cluster = self._cluster_serving(port)
        assert cluster is not None
        issued_s, inputs = self._clock.now(), self._settings_inputs(cluster)
        with self._store.watch(CLUSTERS, TOKENS) as watch:
            credentials = {token.digest: token.expires_at for token in self._store.view().all(TOKENS)}
            update = GatewayUpdate(self._has_quorum(), self._settings(cluster), credentials)
            while cluster is not None and self._settings_inputs(cluster) == inputs:
                if not 0 <= self._clock.now() - issued_s < cluster.spec.node_cert_expiry_s / 2:
                    return
                pipe.write(msgspec.json.encode(update) + b"\n")
                async with asyncio.timeout(HANG_TIMEOUT_S):
                    await pipe.drain()
                if self._clock.monotonic() - self._started_s >= RECOVERY_S:
                    self._problem = ""
                commit = await next_or_deadline(watch, self._clock, self._clock.monotonic() + UPDATE_INTERVAL_S)
                update, cluster = self._to_update(commit), self._cluster_serving(port)

    def _to_update(self, commit: Commit | None) -> GatewayUpdate:
        changes = commit.changes_to(TOKENS) if commit is not None else ()
        return GatewayUpdate(
            self._has_quorum(),
            credentials={
                change.after.digest: change.after.expires_at for change in changes if change.after is not None
            },
            revoked=tuple(
                change.before.digest for change in changes if change.before is not None and change.after is None
            ),
        )

    def _settings(self, cluster: Cluster) -> GatewaySettings:
        # Use the current root CA even during a CA rotation, because tokens and bundles pin it until the rotation ends.
        root = RootCaKeyPair(cluster.root_ca.cert_pem.encode(), cluster.root_ca.key_pem.encode())
        key_pem, now_s = new_key_pem(), self._clock.now()
        names, expires_s = (self._advertise_host, *cluster.spec.access.names), now_s + cluster.spec.node_cert_expiry_s
        cert_pem = issue_gateway_certificate(root, new_csr_pem(key_pem), names, now_s=now_s, expires_s=expires_s)
        return GatewaySettings(
            root_pem=cluster.root_ca.cert_pem,
            cert_and_key_pem=(cert_pem + key_pem).decode(),
            cluster_id=cluster.id,
            node_id=self._node_id,
            addr=self._advertise_host,
            description=self._description(),
        )

    def _settings_inputs(self, cluster: Cluster) -> tuple[object, ...]:
        return cluster.root_ca.digest, cluster.spec.access.names, cluster.spec.node_cert_expiry_s, self._description()

    def _description(self) -> NodeDescription:
        node = self._store.view().get(NODES, self._node_id)
        return NodeDescription() if node is None else node.description


def _describe(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "the gateway process stopped responding"
    if isinstance(error, ConnectionError):
        return "the gateway process exited"
    return str(error) if isinstance(error, _EXPECTED) else f"the manager failed with {type(error).__name__}"
