"""Runs clients at a steady rate, and records each of their operations as a line of JSON."""

from __future__ import annotations

import json
import os
import signal
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

GIVE_UP_S: Final = 20.0
"""How long a client waits for a response. It is far above the limit on hangs, so that it cannot hide one."""
SLOWDOWN_VARIABLE: Final = "LOAD_SLOWDOWN"
"""Environment variable with a factor for the clients' intervals."""


@dataclass(frozen=True)
class Operation:
    """One request. Times are Unix times. A write stores `key`, and was acknowledged if `error` is empty.

    `task_id` is the task that responded, if the response names it.
    """

    client: str
    key: str
    start_s: float
    end_s: float
    error: str = ""
    task_id: str = ""


@dataclass(frozen=True)
class LoadClient:
    """A client with one request in flight at a time.

    `send` takes a unique key, and raises if the request fails. It may return the id of the task that responded.
    """

    name: str
    interval_s: float
    send: Callable[[str], str | None]


def run(clients: Sequence[LoadClient], directory: Path) -> None:
    """Run clients until SIGTERM. Each appends to its own file in `directory`."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    for client in clients:
        threading.Thread(target=_repeat, args=(client, directory / f"{client.name}.jsonl"), daemon=True).start()
    signal.sigwait({signal.SIGTERM})


def _repeat(client: LoadClient, path: Path) -> None:
    interval_s = client.interval_s * float(os.environ.get(SLOWDOWN_VARIABLE, "1"))
    with path.open("ab", buffering=0) as records:
        while True:
            key, start_s, error, task_id = uuid.uuid4().hex, time.time(), "", ""
            try:
                task_id = client.send(key) or ""
            except Exception as failure:  # noqa: BLE001 - every failure is a result
                error = f"{type(failure).__name__}: {' '.join(str(failure).split())}"
            operation = Operation(client.name, key, start_s, time.time(), error, task_id)
            records.write(json.dumps(asdict(operation)).encode() + b"\n")
            time.sleep(max(0.0, start_s + interval_s - time.time()))


class LineReader:
    """Reads files that are growing."""

    def __init__(self) -> None:
        self._offsets: dict[Path, int] = {}

    def new_lines(self, path: Path) -> list[str]:
        """Return the lines that were added since the last call, without a last one that is still being written."""
        with path.open("rb") as file:
            file.seek(self._offsets.get(path, 0))
            *lines, partial = file.read().split(b"\n")
            self._offsets[path] = file.tell() - len(partial)
        return [line.decode(errors="replace") for line in lines]
