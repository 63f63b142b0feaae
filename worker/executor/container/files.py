"""The files of a task below `tasks/<id>/container/`: its view of names, and what the worker remembers of it.

A process on networks has those of names, too.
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

from swarmpy.docker_names import to_docker
from swarmpy.errors import precondition
from swarmpy.files import write_atomic
from swarmpy.model.network import HOST_GATEWAY
from swarmpy.worker.executor.directories import disk_error
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.image.types import Image
from swarmpy.worker.machine.shortages import read_record
from swarmpy.worker.network.attachment import Attachment
from swarmpy.worker.network.resolver import Resolver
from swarmpy.worker.oci.facts import Bind

_MODE: Final = 0o644
_NODE_HOSTS: Final = Path("/etc/hosts")
_IDENTITY: Final = ("name", "digest", "manifest_digest", "config_digest", "chain_id", "size_bytes")
_MARK: Final = ".dockerenv"
"""By such a file at their root programs tell that they run in a container: Testcontainers finds its others by that."""
_LOCAL_NAMES: Final = ("127.0.0.1", ("localhost",)), ("::1", ("localhost", "ip6-localhost", "ip6-loopback"))


class ContainerFiles:
    """The files of one task's container. Blocking, all small."""

    def __init__(self, task_directory: Path) -> None:
        self._task = task_directory
        self.root = task_directory / "container"

    def of(self, task_id: str) -> ContainerFiles:
        """Return the files of another task."""
        return ContainerFiles(self._task.with_name(task_id))

    @property
    def names(self) -> Path:
        """Where hostname, hosts and resolv.conf are.

        Programs look for the id of the container that they are in among their mounts, behind `containers/`.
        """
        former = self.root / "hosts"  # of an earlier release: a container that runs has it mounted
        return self.root if former.exists() else self.root / "containers" / to_docker(self._task.name)

    def make(self) -> None:
        """
        Raises:
            SwarmError: RESOURCE_EXHAUSTED, the disk is full or cannot be written.
        """
        try:
            self.root.mkdir(mode=0o700, exist_ok=True)  # the spec has the container's environment
        except OSError as error:
            raise disk_error(self.root, error) from error

    def keep_image(self, image: Image, *, durable: bool = False) -> None:
        """Remember the image's config as it was when the task was prepared: the name may stand for another later.

        Args:
            durable: whether the task may run again after a crash of the machine.

        Raises:
            SwarmError: the disk is full or cannot be written; what was kept before is still there, for the next run.
        """
        known = {name: getattr(image, name) for name in _IDENTITY}
        for name, data in (("image.json", image.raw_config), ("image.id.json", msgspec.json.encode(known))):
            write_atomic(self.root / name, data, mode=_MODE, durable=durable)

    def image(self) -> Image | None:
        """Return the image as it was when the container was prepared first; None if it never was.

        Raises:
            SwarmError: CORRUPT, a file is damaged.
        """
        config, known = self.image_config(), self._image_identity()
        if config is None or not known:
            return None
        return Image(**known, config=config, raw_config=read_record(self.root / "image.json"))

    def image_id(self) -> str:
        """Return the id of the image that the container was prepared from; empty if it never was."""
        return str(self._image_identity().get("config_digest", ""))

    def _image_identity(self) -> dict[str, Any]:
        with contextlib.suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(read_record(self.root / "image.id.json"), type=dict[str, Any])
        return {}

    def image_config(self) -> ImageConfig | None:
        """Return what `keep_image` kept; None if the task was never prepared.

        Raises:
            SwarmError: CORRUPT, the file is damaged.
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

    def keep_attachment(self, attachment: Attachment) -> None:
        """Remember the task's place in the networks, for probes after a restart of the worker."""
        self._write(self.root / "attachment.json", msgspec.json.encode(asdict(attachment)))

    def attachment(self) -> Attachment | None:
        """Return what `keep_attachment` kept; None if there is none that can be read."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(read_record(self.root / "attachment.json"), type=Attachment)
        return None

    def keep_spec(self, spec: dict[str, Any]) -> None:
        """Remember the runtime spec: commands beside the container's own run like it."""
        self._write(self.root / "spec.json", msgspec.json.encode(spec))

    def spec(self) -> dict[str, Any] | None:
        """Return what `keep_spec` kept; None if there is none that can be read."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(read_record(self.root / "spec.json"), type=dict[str, Any])
        return None

    def hostname(self) -> str:
        """Return the host name that `write_names` last wrote; empty if it never did."""
        with contextlib.suppress(OSError):
            return read_record(self.names / "hostname").decode(errors="replace").strip()
        return ""

    def write_names(
        self, hostname: str, attachment: Attachment, hosts: Iterable[str], *, domain: str = ""
    ) -> tuple[Bind, ...]:
        """Write hostname, hosts and resolv.conf, and return the mounts that show them to the container.

        Args:
            domain: what follows the host name in its whole name, where that does not say it.
            hosts: further lines of the hosts file, `name:address` as Docker has it, or `address name...`.

        Raises:
            SwarmError: FAILED_PRECONDITION, a line is about the node, which the container cannot reach.
        """
        own = ((address, _whole_and_short(hostname, domain)) for address in attachment.own)
        inherited = "" if attachment.netns else _node_hosts()
        rows = [*(() if inherited else _LOCAL_NAMES), *own, *(_host_row(entry, attachment.node) for entry in hosts)]
        texts = {
            "hostname": f"{hostname}\n",
            "hosts": inherited + "".join(f"{address}\t{' '.join(names)}\n" for address, names in rows),
            "resolv.conf": resolver_text(attachment.resolver),
            _MARK: "",
        }
        place = self.names
        try:
            place.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise disk_error(place, error) from error
        for name, text in texts.items():
            self._write(place / name, text.encode())
        return tuple(Bind(str(place / name), f"/{name}" if name == _MARK else f"/etc/{name}") for name in texts)

    def stdin(self) -> Path:
        """Return the FIFO of the container's standard input, made if it is missing."""
        path = self._task / "stdin"
        try:
            if not path.exists():
                os.mkfifo(path, 0o600)
        except OSError as error:
            raise disk_error(path, error) from error
        return path

    def fifos(self, exec_id: str) -> tuple[Path, Path]:
        """Make the FIFOs of a command run beside the container's own; return standard output and error."""
        made = self.fifos_of(exec_id)
        directory = made[0].parent
        shutil.rmtree(directory, ignore_errors=True)  # of a former worker, with a command that has ended by now
        try:
            directory.mkdir(parents=True, mode=0o700)
            for path in made:
                os.mkfifo(path, 0o600)
        except OSError as error:
            raise disk_error(directory, error) from error
        return made

    def fifos_of(self, exec_id: str) -> tuple[Path, Path]:
        """Return where the FIFOs of a command's output are."""
        directory = self._task / "exec" / exec_id
        return directory / "stdout", directory / "stderr"

    def commands(self) -> list[str]:
        """Return the ids of the commands that have FIFOs."""
        directory = self._task / "exec"
        return [path.name for path in directory.iterdir()] if directory.is_dir() else []

    def remove_fifos(self, exec_id: str) -> None:
        shutil.rmtree(self._task / "exec" / exec_id, ignore_errors=True)

    def _write(self, path: Path, data: bytes) -> None:
        """Write a file in place: a container that runs has it mounted, so it must stay the same one.

        It is cut to its length last: nobody finds it empty, and on a full disk it stays as it was.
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


def resolver_text(resolver: Resolver) -> str:
    """Return the text of resolv.conf."""
    lines = [f"nameserver {server}" for server in resolver.servers]
    if resolver.search:
        lines.append(f"search {' '.join(resolver.search)}")
    if resolver.options:
        lines.append(f"options {' '.join(resolver.options)}")
    return "".join(f"{line}\n" for line in lines)


def _node_hosts() -> str:
    """Return the node's hosts file, which a container on the host network starts from; empty if there is none."""
    try:
        text = _NODE_HOSTS.read_text(errors="replace").rstrip()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise precondition(f"cannot read {_NODE_HOSTS} for a container on the host network: {error}") from error
    return f"{text}\n" if text else ""


def _whole_and_short(hostname: str, domain: str) -> tuple[str, ...]:
    whole = f"{hostname}.{domain}" if domain else hostname
    return tuple(dict.fromkeys((whole, whole.partition(".")[0])))


def _host_row(entry: str, node: str) -> tuple[str, tuple[str, ...]]:
    """Return address and names of `name:address` (an IPv6 address may hold colons) or `address name...`.

    Args:
        node: the address that `host-gateway` stands for.
    """
    if " " in entry.strip():
        address, *names = entry.split()
        return address, tuple(names)
    name, _, address = entry.partition(":")
    if address == HOST_GATEWAY:
        if not node:
            raise precondition(f"{name} is to be the node, which cannot be reached from networks without a way out")
        address = node
    return address, (name,)
