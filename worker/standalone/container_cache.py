"""Caches that make listing containers cheap: their views and messages, and the details read from their files."""

from __future__ import annotations

import contextlib
import os
import time
from collections import OrderedDict
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeVar, cast

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.errors import SwarmError
from swarmpy.model.spec.container import Container
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.model.workload.task import TaskStatus
from swarmpy.rpc.convert import to_proto
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.logs.file import log_options
from swarmpy.worker.logs.layouts import JSON
from swarmpy.worker.oci.command import resolve_command
from swarmpy.worker.standalone.record import ContainerRecord
from swarmpy.worker.standalone.view import RuntimeDetails, standalone_container_view

MAX_LIST_ENTRIES: Final = 1024
_T = TypeVar("_T")

_MIN_CACHE_AGE_NS: Final = 1_000_000_000
"""File timestamps are coarse: two changes can have the same mtime, so newer files are not cached."""
_MAX_DETAILS_ENTRIES: Final = 1024
_details_cache: Final[OrderedDict[str, tuple[object, RuntimeDetails]]] = OrderedDict()


class ContainerListCache:
    """Caches standalone containers by id.

    An entry is reused only if the data that it was built from is unchanged, so no invalidation is needed.
    """

    def __init__(self) -> None:
        self._views: OrderedDict[str, tuple[tuple[ContainerRecord, TaskStatus | None, RuntimeDetails], Container]] = (
            OrderedDict()
        )
        self._messages: OrderedDict[str, tuple[Container, pb.Container]] = OrderedDict()

    def get_view(self, record: ContainerRecord, status: TaskStatus | None, details: RuntimeDetails) -> Container:
        """Return the API view of a standalone container, reusing the cached object if the arguments are unchanged."""
        inputs = (record, status, details)
        cached = self._views.get(record.id)
        if cached is None or cached[0] != inputs:
            cached = self._views[record.id] = inputs, standalone_container_view(*inputs)
            _evict_oldest(self._views)
        return cached[1]

    def get_message(self, container: Container) -> pb.Container:
        """Return a container's cached protobuf message. The caller must not modify it."""
        cached = self._messages.get(container.id)
        if cached is None or cached[0] is not container:
            cached = self._messages[container.id] = container, cast(pb.Container, to_proto(container))
            _evict_oldest(self._messages)
        return cached[1]


def _evict_oldest(cache: OrderedDict[str, _T]) -> None:
    if len(cache) > MAX_LIST_ENTRIES:
        cache.popitem(last=False)


def read_details(driver: LogDriver, logs: Path) -> RuntimeDetails:
    """Read a container's runtime details, such as its image, from its files. Cached until the files change.

    Args:
        logs: the container's log directory; its other files are in sibling directories.
    """
    task, logs_path = str(logs.parent), str(logs)
    # The directory's mtime changes when the image file in it is replaced. attachment.json is written in place, so its
    # own mtime is needed too.
    mtimes_ns = _mtime_ns(f"{task}/container"), _mtime_ns(f"{task}/container/attachment.json")
    key = (driver, mtimes_ns, os.path.isdir(logs_path))  # noqa: PTH112 (faster, and runs per container)
    cached = _details_cache.get(task)
    if cached is not None and cached[0] == key:
        _details_cache.move_to_end(task)
        return cached[1]
    details = _read(driver, logs)
    if time.time_ns() - max(mtimes_ns) > _MIN_CACHE_AGE_NS:
        _details_cache[task] = key, details
        if len(_details_cache) > _MAX_DETAILS_ENTRIES:
            _details_cache.popitem(last=False)
    return details


def _mtime_ns(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns  # noqa: PTH116 (the same)
    except OSError:
        return 0


def _read(driver: LogDriver, logs: Path) -> RuntimeDetails:
    files = ContainerFiles(logs.parent)
    attachment = files.attachment()  # differs for each run
    options = log_options(driver)
    image, image_id = None, ""
    with contextlib.suppress(SwarmError):  # the file is corrupt
        image, image_id = files.image_config(), files.image_id()
    return RuntimeDetails(
        address=attachment.address if attachment is not None else "",
        log_path=str(logs / JSON.file_name) if options.keep and options.layout is JSON and logs.is_dir() else "",
        gateway=attachment.node if attachment is not None else "",
        image=image,
        image_id=image_id,
        hostname=files.hostname(),
        has_crun=files.crun_marker.exists(),
    )


def read_task_details(task: Assignment, logs: Path) -> RuntimeDetails:
    """Return the details in a service container's files, plus its creation time and command."""
    details = replace(
        read_details(task.version.task.log_driver, logs), created_at=ContainerFiles(logs.parent).prepared_at()
    )
    if details.image is not None:
        with contextlib.suppress(SwarmError):  # no command is configured
            return replace(details, command=resolve_command(task.version.task.container, details.image))
    return details
