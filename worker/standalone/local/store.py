"""On-disk store of local networks: one file each, written atomically and fsynced."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from types import MappingProxyType
from typing import Final

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network import PARENT, Network, is_network_mode
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.util.ids import SHORT_ID_LENGTH
from swarmpy.worker.assignments import TaskNetworkAttachment
from swarmpy.worker.machine.transient_errors import read_record
from swarmpy.worker.standalone.local.addresses import allocate_addresses
from swarmpy.worker.standalone.record import ContainerRecord

_SUFFIX: Final = ".msgpack"
_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(Network)
_log = structlog.get_logger()


class LocalNetworks:
    """Stores this node's local networks in `<directory>/<id>.msgpack`.

    The files are loaded once and cached. Nothing else may write to the directory.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._rows: dict[str, Network] = {}
        self._last_allocated: dict[str, str] = {}
        for path in sorted(directory.glob(f"*{_SUFFIX}")):
            try:
                row = _DECODER.decode(read_record(path))
            except (msgspec.DecodeError, OSError) as error:
                _log.error("corrupt_network_record_moved_aside", path=str(path), error=str(error))
                path.replace(path.with_suffix(".damaged"))
            else:
                self._rows[row.id] = row

    @property
    def rows(self) -> Mapping[str, Network]:
        return MappingProxyType(self._rows)

    def subnets(self) -> tuple[IPv4Network, ...]:
        return tuple(IPv4Network(row.subnet) for row in self._rows.values() if row.subnet)

    def gateways(self) -> tuple[IPv4Interface, ...]:
        """Return the node's gateway address and prefix length on each network, except LAN networks."""
        # Iterate over a copy, because other threads call this too.
        rows = [row for row in [*self._rows.values()] if row.gateway and not row.spec.is_lan]
        return tuple(IPv4Interface(f"{row.gateway}/{IPv4Network(row.subnet).prefixlen}") for row in rows)

    def find(self, ref: str, min_prefix: int = SHORT_ID_LENGTH) -> Network | None:
        """Look up a network by id, name or unique id prefix. Return None if there is no match.

        Args:
            min_prefix: the minimum length of an id prefix. A shorter `ref` might be meant as the name of a cluster
                network, and match an id only by accident.
        """
        exact = self._rows.get(ref) or next((row for row in self._rows.values() if row.name == ref), None)
        prefixed = [row for row in self._rows.values() if len(ref) >= min_prefix and row.id.startswith(ref)]
        return exact or (prefixed[0] if len(prefixed) == 1 else None)

    def with_full_ids(self, record: ContainerRecord) -> ContainerRecord:
        """Return the record with id prefixes of local networks expanded to full ids."""
        task = record.config.task
        networks = tuple(
            msgspec.structs.replace(attachment, target=found.id)
            if not is_network_mode(attachment.target) and (found := self.find(attachment.target, min_prefix=1))
            else attachment
            for attachment in task.networks
        )
        config = msgspec.structs.replace(record.config, task=msgspec.structs.replace(task, networks=networks))
        return msgspec.structs.replace(record, config=config)

    def parent_interface(self, configuration: str) -> str:
        """Return the `parent` interface of a config-only network, or an empty string if there is none."""
        found = self.find(configuration)
        return found.spec.options.get(PARENT, "") if found is not None and found.spec.config_only else ""

    def add(self, network: Network) -> None:
        """Persist a new network.

        Raises:
            SwarmError: ALREADY_EXISTS if the name is taken; RESOURCE_EXHAUSTED if the disk is full.
        """
        if any(row.name == network.name for row in self._rows.values()):
            raise SwarmError(Code.ALREADY_EXISTS, f"network with name {network.name} already exists")
        make_directory(self._directory, mode=0o700)
        write_atomic(self._path(network.id), _ENCODER.encode(network))
        self._rows[network.id] = network

    def remove(self, network_id: str) -> None:
        self._path(network_id).unlink(missing_ok=True)
        del self._rows[network_id]
        self._last_allocated.pop(network_id, None)

    def allocate_addresses(
        self, record: ContainerRecord, others: Iterable[ContainerRecord], *, starts: bool
    ) -> dict[str, TaskNetworkAttachment]:
        """Allocate a container's addresses with `addresses.allocate_addresses`.

        The caller must save the addresses in the container's record at once.
        """
        found = allocate_addresses(record, self.find, others, self._last_allocated, starts=starts)
        previous = {network.address for network in record.networks}
        self._last_allocated.update(
            (attachment.row.id, attachment.address)
            for attachment in found.values()
            if attachment.address not in previous
        )
        return found

    def _path(self, network_id: str) -> Path:
        return self._directory / f"{network_id}{_SUFFIX}"
