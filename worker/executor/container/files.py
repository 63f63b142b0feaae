"""A task's files in `tasks/<id>/container/`: hostname, hosts, resolv.conf, and the worker's saved metadata.

Process tasks that are attached to networks use the name resolution files too.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import msgspec

from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.errors import Code, precondition
from swarmpy.model.base import Model
from swarmpy.model.networking.network import HOST_GATEWAY
from swarmpy.model.storage.written_files import StartPeriod
from swarmpy.util.files import write_atomic
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.executor.directories import disk_error
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.image.types import Image
from swarmpy.worker.logs.fifos import fifo_directory
from swarmpy.worker.machine.transient_errors import read_record
from swarmpy.worker.network.attachment import Attachment, ResolvConf
from swarmpy.worker.oci.inputs import BindMountSpec
from swarmpy.worker.secrets.trees import WritableCopies

_MODE: Final = 0o644
_NODE_HOSTS: Final = Path("/etc/hosts")
_IMAGE_IDENTITY_FIELDS: Final = ("name", "digest", "manifest_digest", "config_digest", "chain_id", "size_bytes")
_DOCKERENV: Final = ".dockerenv"
"""Programs such as Testcontainers detect that they run in a container by this file in the root directory."""
_LOCALHOST_ENTRIES: Final = ("127.0.0.1", ("localhost",)), ("::1", ("ip6-localhost", "ip6-loopback"))
"""As on Ubuntu, `localhost` has no IPv6 address. Alpine's wget would try only that, and miss an IPv4 server."""


class FileHistory(Model, frozen=True):
    """The history of a service container's own files, which `kept_files.py` records. Times are Unix times.

    Attributes:
        layer: the directory of the writable layer; empty if the storage driver uses block devices.
        created_ns, first_start_ns: when the first task with these files was prepared, and when it started.
        began_ns, ended_ns: the task's latest start.
        failed_starts: how many tasks in a row had failed to start with these files before this task.
        has_failed: this task has failed to start too.
        is_cleared: the stopped task's PID files, sockets and `/run` were deleted.
        has_worked: an earlier start with these files has succeeded.
        listen_s: how long the last start that listened on a port took to do so; 0 if there was none.
        has_listened: that start is this task's.
        uses_tmp: an earlier task has written to `/tmp` after its start.
        resets_tmp: `/tmp` is set aside before the next start.
        predates_rules: the first task started before the cluster kept containers' files.
    """

    layer: str = ""
    is_overlay: bool = False
    created_ns: int = 0
    first_start_ns: int | None = None
    began_ns: int = 0
    ended_ns: int | None = None
    failed_starts: int = 0
    has_failed: bool = False
    is_cleared: bool = False
    predates_rules: bool = False
    has_worked: bool = False
    listen_s: float = 0.0
    has_listened: bool = False
    uses_tmp: bool = False
    resets_tmp: bool = False

    @property
    def start(self) -> StartPeriod:
        return StartPeriod(self.began_ns, self.ended_ns)


class ContainerFiles:
    """Reads and writes the files of one container. Calls block, but all files are small."""

    def __init__(self, task_directory: Path) -> None:
        self._task = task_directory
        self.root = task_directory / "container"
        self.sent = WritableCopies(task_directory)
        # This file exists once any data that the stopped task wrote outside its named volumes has been saved.
        self.searched_marker = self.root / "searched"
        # This file exists while the container has crun as its runtime. It mirrors containerd's record.
        self.crun_marker = self.root / "crun"

    def renamed_marker(self, anonymous_volume: str) -> Path:
        """Return the marker file that records that an anonymous volume of the running task was renamed."""
        return self.root / f"renamed-{anonymous_volume}"

    def for_task(self, task_id: str) -> ContainerFiles:
        """Return the files of another task."""
        return ContainerFiles(self._task.with_name(task_id))

    @property
    def host_files_dir(self) -> Path:
        """The directory with hostname, hosts and resolv.conf.

        Its path includes `containers/<id>`, because some programs read their container ID from the paths of their
        mounts.
        """
        legacy = self.root / "hosts"  # older releases' location; a running container may have it mounted
        return self.root if legacy.exists() else self.root / "containers" / to_docker_id(self._task.name)

    def create_directory(self) -> None:
        """Create the directory.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full or not writable.
        """
        try:
            self.root.mkdir(mode=0o700, exist_ok=True)  # private: the spec contains the environment
        except OSError as error:
            raise disk_error(self.root, error) from error

    def save_image(self, image: Image, *, durable: bool = False) -> None:
        """Save the image's config and identity, because its tag may later point to another image.

        Args:
            durable: fsync the files, for a task that may run again after a machine crash.

        Raises:
            SwarmError: the disk is full or not writable. The previous files are left intact.
        """
        identity = {name: getattr(image, name) for name in _IMAGE_IDENTITY_FIELDS}
        for name, data in (("image.json", image.raw_config), ("image.id.json", msgspec.json.encode(identity))):
            write_atomic(self.root / name, data, mode=_MODE, durable=durable)

    def image(self) -> Image | None:
        """Return the image that the container was first prepared with, or None if it was never prepared.

        Raises:
            SwarmError: CORRUPT if a file is damaged.
        """
        config, identity = self.image_config(), self._image_identity()
        if config is None or not identity:
            return None
        return Image(**identity, config=config, raw_config=read_record(self.root / "image.json"))

    def intact_image(self) -> Image | None:
        """Return `image()`, or None if a power cut has damaged its files."""
        with suppress_code(Code.CORRUPT):
            return self.image()
        return None

    def image_id(self) -> str:
        """Return the ID of the container's image, or an empty string if it was never prepared."""
        return str(self._image_identity().get("config_digest", ""))

    def _image_identity(self) -> dict[str, Any]:
        with contextlib.suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(read_record(self.root / "image.id.json"), type=dict[str, Any])
        return {}

    def image_config(self) -> ImageConfig | None:
        """Return the config saved by `save_image`, or None if the task was never prepared.

        Raises:
            SwarmError: CORRUPT if the file is damaged.
        """
        path = self.root / "image.json"
        try:
            return ImageConfig.decode(read_record(path), str(path))
        except FileNotFoundError:
            return None

    def prepared_at(self) -> float:
        """Return when the task was prepared, in wall seconds; 0 if it never was."""
        with contextlib.suppress(OSError):
            return (self.root / "image.json").stat().st_mtime
        return 0.0

    def set_crun_marker(self, *, exists: bool) -> None:
        try:
            if exists:
                self.crun_marker.touch()
            else:
                self.crun_marker.unlink(missing_ok=True)
        except OSError as error:
            raise disk_error(self.crun_marker, error) from error

    def save_history(self, history: FileHistory) -> None:
        write_atomic(self.root / "history.json", msgspec.json.encode(history), durable=False)

    def history(self) -> FileHistory | None:
        """Return the history of the container's own files, or None if it is missing or unreadable."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(read_record(self.root / "history.json"), type=FileHistory)
        return None

    def start_period(self) -> StartPeriod:
        """Return a service task's latest start. Without a record, the start counts as having ended at once."""
        prepared_ns = int(self.prepared_at() * 1e9)
        return history.start if (history := self.history()) else StartPeriod(prepared_ns, prepared_ns)

    def save_attachment(self, attachment: Attachment) -> None:
        """Save the task's network attachment, for probes after a worker restart."""
        self._write(self.root / "attachment.json", msgspec.json.encode(asdict(attachment)))

    def attachment(self) -> Attachment | None:
        """Return the saved network attachment, or None if it is missing or unreadable."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(read_record(self.root / "attachment.json"), type=Attachment)
        return None

    def save_spec(self, spec: dict[str, Any]) -> None:
        """Save the OCI runtime spec, from which exec commands inherit their settings."""
        self._write(self.root / "spec.json", msgspec.json.encode(spec))

    def spec(self) -> dict[str, Any] | None:
        """Return the saved OCI runtime spec, or None if it is missing or unreadable."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(read_record(self.root / "spec.json"), type=dict[str, Any])
        return None

    def hostname(self) -> str:
        """Return the host name that `write_host_files` last wrote; empty if it never did."""
        with contextlib.suppress(OSError):
            return read_record(self.host_files_dir / "hostname").decode(errors="replace").strip()
        return ""

    def write_host_files(
        self, hostname: str, attachment: Attachment, hosts: Iterable[str], *, domain: str = ""
    ) -> tuple[BindMountSpec, ...]:
        """Write hostname, hosts and resolv.conf, and return their bind mounts.

        Args:
            domain: appended to the hostname to form the fully qualified name.
            hosts: extra hosts entries, as Docker's `name:address` or as `address name...`.

        Raises:
            SwarmError: FAILED_PRECONDITION if an entry uses `host-gateway` and the container cannot reach the node.
        """
        own_entries = ((address, _fqdn_and_short_name(hostname, domain)) for address in attachment.own)
        inherited = "" if attachment.netns else _read_node_hosts()
        rows = [
            *(() if inherited else _LOCALHOST_ENTRIES),
            *own_entries,
            *(_parse_host_entry(entry, attachment.node) for entry in hosts),
        ]
        texts = {
            "hostname": f"{hostname}\n",
            "hosts": inherited + "".join(f"{address}\t{' '.join(names)}\n" for address, names in rows),
            "resolv.conf": format_resolv_conf(attachment.resolver),
            _DOCKERENV: "",
        }
        target_dir = self.host_files_dir
        try:
            target_dir.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise disk_error(target_dir, error) from error
        for name, text in texts.items():
            self._write(target_dir / name, text.encode())
        return tuple(
            BindMountSpec(str(target_dir / name), f"/{name}" if name == _DOCKERENV else f"/etc/{name}")
            for name in texts
        )

    def stdin_fifo(self) -> Path:
        """Return the FIFO for the container's standard input, creating it if necessary."""
        path = self._task / "stdin"
        try:
            if not path.exists():
                os.mkfifo(path, 0o600)
        except OSError as error:
            raise disk_error(path, error) from error
        return path

    @property
    def _exec_directory(self) -> Path:
        return fifo_directory(self._task) / "exec"

    def create_fifos(self, exec_id: str) -> tuple[Path, Path]:
        """Create and return the stdout and stderr FIFOs of an exec command."""
        paths = self.fifo_paths(exec_id)
        directory = paths[0].parent
        shutil.rmtree(directory, ignore_errors=True)  # left by a previous worker's finished command
        try:
            directory.mkdir(parents=True, mode=0o700)
            for path in paths:
                os.mkfifo(path, 0o600)
        except OSError as error:
            raise disk_error(directory, error) from error
        return paths

    def fifo_paths(self, exec_id: str) -> tuple[Path, Path]:
        """Return the paths of an exec command's stdout and stderr FIFOs."""
        directory = self._exec_directory / exec_id
        return directory / "stdout", directory / "stderr"

    def exec_ids(self) -> list[str]:
        """Return the IDs of the exec commands that have FIFOs."""
        directory = self._exec_directory
        return [path.name for path in directory.iterdir()] if directory.is_dir() else []

    def remove_fifos(self, exec_id: str) -> None:
        shutil.rmtree(self._exec_directory / exec_id, ignore_errors=True)

    def _write(self, path: Path, data: bytes) -> None:
        """Overwrite a file in place, keeping its inode because a running container may have it bind-mounted.

        It is truncated last, so that readers never see it empty and a full disk leaves it unchanged.
        """
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, _MODE)
            with os.fdopen(descriptor, "wb", buffering=0) as file:
                if file.write(data) != len(data):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                file.truncate()
            path.chmod(_MODE)
        except OSError as error:
            raise disk_error(path, error) from error


def format_resolv_conf(resolver: ResolvConf) -> str:
    """Return the text of resolv.conf."""
    lines = [f"nameserver {server}" for server in resolver.servers]
    if resolver.search:
        lines.append(f"search {' '.join(resolver.search)}")
    if resolver.options:
        lines.append(f"options {' '.join(resolver.options)}")
    return "".join(f"{line}\n" for line in lines)


def _read_node_hosts() -> str:
    """Return the node's hosts file, which a container on the host network starts from; empty if there is none."""
    try:
        text = _NODE_HOSTS.read_text(errors="replace").rstrip()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise precondition(f"cannot read {_NODE_HOSTS} for a container on the host network: {error}") from error
    return f"{text}\n" if text else ""


def _fqdn_and_short_name(hostname: str, domain: str) -> tuple[str, ...]:
    fqdn = f"{hostname}.{domain}" if domain else hostname
    return tuple(dict.fromkeys((fqdn, fqdn.partition(".")[0])))


def _parse_host_entry(entry: str, node: str) -> tuple[str, tuple[str, ...]]:
    """Parse `name:address` (the address may be IPv6) or `address name...` into an address and its names.

    Args:
        node: the address to substitute for `host-gateway`.
    """
    if " " in entry.strip():
        address, *names = entry.split()
        return address, tuple(names)
    name, _, address = entry.partition(":")
    if address == HOST_GATEWAY:
        if not node:
            raise precondition(
                f"cannot map {name} to host-gateway: the node is not reachable from networks without egress"
            )
        address = node
    return address, (name,)
