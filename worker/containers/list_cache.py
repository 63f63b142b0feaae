"""Cache of container views and their protobuf messages. Most containers do not change between list calls."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, TypeVar, cast

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.model.container import Container
from swarmpy.model.task import TaskStatus
from swarmpy.wire.convert import to_proto
from swarmpy.worker.containers.record import ContainerRecord
from swarmpy.worker.containers.view import RuntimeDetails, of_user

MOST: Final = 1024
_T = TypeVar("_T")


class ListCache:
    """Caches standalone containers by id. Entries are checked against their inputs, so need no invalidation."""

    def __init__(self) -> None:
        self._kept: OrderedDict[str, tuple[tuple[ContainerRecord, TaskStatus | None, RuntimeDetails], Container]] = (
            OrderedDict()
        )
        self._messages: OrderedDict[str, tuple[Container, pb.Container]] = OrderedDict()

    def of_user(self, record: ContainerRecord, status: TaskStatus | None, seen: RuntimeDetails) -> Container:
        """Return `view.of_user(...)`, reusing the cached object if the arguments are unchanged."""
        made_of = (record, status, seen)
        known = self._kept.get(record.id)
        if known is None or known[0] != made_of:
            known = self._kept[record.id] = made_of, of_user(*made_of)
            _bound(self._kept)
        return known[1]

    def message(self, container: Container) -> pb.Container:
        """Return a container's cached protobuf message. The caller must not modify it."""
        known = self._messages.get(container.id)
        if known is None or known[0] is not container:
            known = self._messages[container.id] = container, cast(pb.Container, to_proto(container))
            _bound(self._messages)
        return known[1]


def _bound(kept: OrderedDict[str, _T]) -> None:
    if len(kept) > MOST:
        kept.popitem(last=False)
