"""Stand-ins for swarmpyd's operations on HAProxy."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

from swarmpy.daemon import haproxy


class SyncOnlySupervisor:
    """Calls a function instead of starting or stopping HAProxy, and has no processes."""

    def __init__(self, sync: Callable[[], Awaitable[None]]) -> None:
        self.sync = sync

    async def step(self, step: str, **_fields: object) -> dict[str, Any]:
        assert step in ("status", "abandon")
        return {"pid": 0, "old_pids": []}


class ProcessSupervisor:
    """Runs real HAProxy processes as `HaproxyRunner` does, but restarts none. `successor_program` can be replaced."""

    def __init__(self, config: Path) -> None:
        self.current: asyncio.subprocess.Process | None = None
        self.old: list[asyncio.subprocess.Process] = []
        self.successor_program = "haproxy"
        self._config = config
        self._successor: asyncio.subprocess.Process | None = None
        self._argv: list[str] = []

    async def sync(self) -> None:
        if (argv := haproxy.command_line(str(self._config))) != self._argv:
            await self.kill()
            self._argv = argv
            self.current = await self._start(argv) if argv else None

    async def kill(self) -> None:
        for process in filter(None, (self.current, self._successor, *self.old)):
            if process.returncode is None:
                process.kill()
            await process.wait()
        self.current, self._successor, self.old, self._argv = None, None, [], []

    def request_replacement(self) -> None:
        self._config.with_name(haproxy.REPLACE_REQUEST).touch()

    async def step(self, step: str, **fields: Any) -> dict[str, Any]:
        directory = self._config.with_name(haproxy.SUCCESSOR_DIRECTORY)
        if step == "start":
            if self._successor is not None and self._successor.returncode is None:
                self._retire(self._successor)
            _, *arguments = haproxy.command_line(str(directory / self._config.name))
            sockets = ("-x", fields["sockets"])
            self._successor = await self._start([self.successor_program, *arguments, *sockets])
        elif step == "promote":
            haproxy.install_staged_files(str(self._config))
            (directory / fields["admin_socket"]).rename(self._config.with_name(Path(haproxy.SOCKET).name))
            self._retire(self.current)
            self.current, self._successor, self._argv = self._successor, None, haproxy.command_line(str(self._config))
        elif step == "restart":
            await self.kill()
            await self.sync()
        for process in self.old if step == "end" else ():
            if process.pid in fields["pids"]:
                process.kill()
        if step in ("promote", "abandon", "restart"):
            self._config.with_name(haproxy.REPLACE_REQUEST).unlink(missing_ok=True)
        status = self._successor and self._successor.returncode
        return {
            "pid": self.current and self.current.pid,
            "old_pids": [process.pid for process in self.old if process.returncode is None],
            "successor_exit": f"exit status {status}" if status else "",
        }

    def _retire(self, process: asyncio.subprocess.Process) -> None:
        process.send_signal(signal.SIGUSR1)
        self.old.append(process)

    async def _start(self, argv: Sequence[str]) -> asyncio.subprocess.Process:
        path = self._config.parent.with_name(haproxy.REQUESTS)
        if not path.exists():
            os.mkfifo(path)
        requests = os.open(path, os.O_RDWR)
        try:
            return await asyncio.create_subprocess_exec(*argv, stdout=requests)
        finally:
            os.close(requests)
