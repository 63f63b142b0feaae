"""Write-ahead records from which a restarted worker recovers this node's network state.

There is one file per task's wiring, and one for the DNAT routes of published ports. Each is written before the kernel
is changed, so everything that a killed worker leaves behind can be identified, and a network counts as in use until its
last task has left.

The files are under `run/`, which the supervisor clears after a reboot, when no links exist any more.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from types import MappingProxyType
from typing import Final, NamedTuple

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.network.port_publisher import DnatRoute
from swarmpy.worker.network.snapshot import PrivatePort
from swarmpy.worker.network.wiring import TaskNetworkConfig, TaskPorts

_SUFFIX: Final = ".msgpack"
_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(TaskNetworkConfig)
_log = structlog.get_logger()


class StoredNetwork(NamedTuple):
    """Everything from which the host's nftables tables are built when the worker starts.

    Attributes:
        ports: the forwarded ports by task ID, from the journal of tasks.
        gateways: those of the node-local networks.
        nodes, private_ports: from the endpoints that the data plane has saved, since no manager may be reachable.
    """

    wirings: tuple[TaskNetworkConfig, ...] = ()
    ports: Mapping[str, TaskPorts] = MappingProxyType({})
    gateways: frozenset[IPv4Interface] = frozenset()
    nodes: frozenset[IPv4Address] = frozenset()
    private_ports: frozenset[PrivatePort] = frozenset()


class DnatRouteRecord:
    """A file that lists the DNAT routes of published ports that may have connections. Never raises."""

    def __init__(self, path: Path) -> None:
        self._path, self._writer = path, BackgroundWriter()

    def read(self) -> frozenset[DnatRoute]:
        try:
            return frozenset(msgspec.msgpack.decode(self._path.read_bytes(), type=tuple[DnatRoute, ...]))
        except (OSError, msgspec.DecodeError):
            return frozenset()  # no routes yet, or written by an earlier release

    def write(self, routes: frozenset[DnatRoute]) -> None:
        try:
            self._writer.write(self._path, partial(self._replace, _ENCODER.encode(sorted(routes)), bool(routes)))
        except SwarmError as error:
            _log.warning("dnat_routes_save_failed", error=error.message)

    def _replace(self, data: bytes, has_routes: bool) -> None:
        if has_routes or self._path.exists():
            write_atomic(self._path, data, durable=False)


class TaskNetworkConfigStore:
    """Stores the network configuration of each of a node's tasks. Loaded once, then cached and written through."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._rows: dict[str, TaskNetworkConfig] = {}
        for path in sorted(directory.glob(f"*{_SUFFIX}")):
            try:
                row = _DECODER.decode(path.read_bytes())
            except msgspec.DecodeError as error:
                # The record can be deleted, because cleanup finds the task's namespace by the task ID alone.
                _log.error("task_network_record_corrupt", path=str(path), error=str(error))
                path.unlink()
            else:
                self._rows[row.task_id] = row

    @property
    def rows(self) -> Mapping[str, TaskNetworkConfig]:
        return MappingProxyType(self._rows)

    def save(self, wiring: TaskNetworkConfig) -> None:
        """Save a task's network configuration if it has changed.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full or cannot be written.
        """
        if self._rows.get(wiring.task_id) != wiring:
            make_directory(self._directory, mode=0o700)
            # No fsync: links do not survive a reboot, so the record need not either.
            write_atomic(self._path(wiring.task_id), _ENCODER.encode(wiring), durable=False)
            self._rows[wiring.task_id] = wiring

    def delete(self, task_id: str) -> None:
        """Delete a task's record, if any."""
        self._rows.pop(task_id, None)
        self._path(task_id).unlink(missing_ok=True)

    def tasks_on(self, network_id: str) -> tuple[str, ...]:
        """Return the IDs of the tasks attached to a network."""
        return tuple(sorted(row.task_id for row in [*self._rows.values()] if network_id in row.networks))

    def networks(self) -> frozenset[str]:
        """Return the IDs of the networks that have a task on this node."""
        return frozenset(network for row in [*self._rows.values()] for network in row.networks)

    def _path(self, task_id: str) -> Path:
        return self._directory / f"{task_id}{_SUFFIX}"
