"""In-memory registry of exec instances, which are kept after they exit so that they can be inspected."""

from __future__ import annotations

import secrets
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from swarmpy.client.sessions import ContainerSession
from swarmpy.engine_api.errors import ApiError

MOST: Final = 10_000
"""The maximum number of exec instances kept, at a few hundred bytes each. The oldest are evicted first."""


@dataclass
class Exec:
    """One exec instance. `exit_code` is None until it has exited."""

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

    @property
    def running(self) -> bool:
        return self.started and self.exit_code is None


class Execs:
    """The exec instances created since this process started."""

    def __init__(self) -> None:
        self._known: OrderedDict[str, Exec] = OrderedDict()

    def add(self, made: Exec) -> str:
        self._known[made.id] = made
        while len(self._known) > MOST:
            self._known.popitem(last=False)
        return made.id

    def get(self, exec_id: str, sees: Callable[[Mapping[str, str]], bool] = lambda _: True) -> Exec:
        """Return an exec instance, provided that `sees` accepts the labels of its container.

        Raises:
            ApiError: 404, it does not exist or is not visible.
        """
        found = self._known.get(exec_id)
        if found is None or not sees(found.container_labels):
            raise ApiError(404, f"No such exec instance: {exec_id}")
        return found

    def of(self, container_id: str) -> list[str]:
        """Return the IDs of the execs that are running in a container."""
        return [one.id for one in self._known.values() if one.container_id == container_id and one.running]

    @property
    def any_running(self) -> bool:
        return any(one.running for one in self._known.values())
