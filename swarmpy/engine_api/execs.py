"""In-memory registry of exec instances, which are kept after they exit so that they can be inspected."""

from __future__ import annotations

import secrets
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from swarmpy.client.running_tasks import RunningTask
from swarmpy.client.sessions import ContainerSession
from swarmpy.engine_api.errors import ApiError

MAX_EXECS: Final = 10_000
"""The maximum number of exec instances kept, at a few hundred bytes each. The oldest are evicted first."""


@dataclass
class ExecInstance:
    """One exec instance. `exit_code` is None until it has exited. `task` is set for a container on another node."""

    container_id: str
    command: tuple[str, ...]
    env: tuple[str, ...] = ()
    workdir: str = ""
    user: str = ""
    tty: bool = False
    stdin: bool = False
    stdout: bool = True
    stderr: bool = True
    privileged: bool = False
    detach_keys: str = ""
    id: str = field(default_factory=lambda: secrets.token_hex(32))
    started: bool = False
    pid: int = 0
    exit_code: int | None = None
    size: tuple[int, int] | None = None
    session: ContainerSession | None = None
    container_labels: Mapping[str, str] = field(default_factory=dict)
    task: RunningTask | None = None

    @property
    def running(self) -> bool:
        return self.started and self.exit_code is None


class ExecRegistry:
    """The exec instances created since this process started."""

    def __init__(self) -> None:
        self._instances: OrderedDict[str, ExecInstance] = OrderedDict()

    def add(self, instance: ExecInstance) -> str:
        self._instances[instance.id] = instance
        while len(self._instances) > MAX_EXECS:
            self._instances.popitem(last=False)
        return instance.id

    def get(self, exec_id: str, is_visible: Callable[[Mapping[str, str]], bool] = lambda _: True) -> ExecInstance:
        """Return an exec instance, provided that `is_visible` accepts the labels of its container.

        Raises:
            ApiError: 404, it does not exist or is not visible.
        """
        found = self._instances.get(exec_id)
        if found is None or not is_visible(found.container_labels):
            raise ApiError(404, f"No such exec instance: {exec_id}")
        return found

    def running_ids(self, container_id: str) -> list[str]:
        """Return the IDs of the execs that are running in a container."""
        return [
            instance.id
            for instance in self._instances.values()
            if instance.container_id == container_id and instance.running
        ]

    @property
    def any_running(self) -> bool:
        return any(instance.running for instance in self._instances.values())
