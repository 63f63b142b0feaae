"""The relay between a browser terminal's WebSocket and a shell in a task.

Binary messages carry the terminal's input and output. Text messages from the browser are JSON: `{"size": [columns,
rows]}`, and `{"ack": true}` for each output message that it has drawn.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from typing import Annotated, Final

import msgspec
from aiohttp import WSMsgType, web

from swarmpy.client import Client, SwarmError
from swarmpy.client.sessions import ContainerSession, Ended, Output
from swarmpy.errors import invalid
from swarmpy.util.aio.exception_groups import unwrap_exception_group

_START_SHELL: Final = """
export TERM=xterm-256color
[ "$(locale charmap 2>/dev/null)" = UTF-8 ] || export LC_CTYPE=C.UTF-8 LANG="${LANG:-C.UTF-8}"
stty iutf8 2>/dev/null
if command -v bash >/dev/null; then exec bash; fi; exec sh
"""
SHELL: Final = ("sh", "-c", _START_SHELL)
"""The browser sends UTF-8. Without a UTF-8 locale, bash takes the bytes of `ö` for editing commands."""
MAX_UNACKNOWLEDGED: Final = 16
"""The maximum number of output messages that the page has not acknowledged.

Further output waits, because browsers would buffer WebSocket messages without limit.
"""
MAX_QUEUED_INPUTS: Final = 256

_Dimension = Annotated[int, msgspec.Meta(ge=1, le=10_000)]


class _TerminalControlMessage(msgspec.Struct):
    size: tuple[_Dimension, _Dimension] | None = None
    ack: bool = False


async def run_terminal(socket: web.WebSocketResponse, client: Client, task_id: str) -> None:
    """Run a shell until it exits or the browser disconnects, then send the reason as a text message."""
    try:
        try:
            async with await client.services.exec(task_id, SHELL, tty=True, stdin=True) as session:
                reason = await _TerminalRelay(socket, session).run()
        except SwarmError as error:
            reason = error.message
        await socket.send_str(reason)
    except ConnectionError:
        return  # the browser has disconnected; closing the exec session has already ended the shell


class _TerminalRelay:
    def __init__(self, socket: web.WebSocketResponse, session: ContainerSession) -> None:
        self._socket = socket
        self._session = session
        self._window = asyncio.Semaphore(MAX_UNACKNOWLEDGED)
        # Input is queued so that a shell that does not read cannot block acknowledgements or the disconnect.
        self._inputs: asyncio.Queue[bytes] = asyncio.Queue(MAX_QUEUED_INPUTS)

    async def run(self) -> str:
        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                group_tasks = [group.create_task(self._read_browser()), group.create_task(self._write_input())]
                reason = await self._write_output()
                for task in group_tasks:
                    task.cancel()
        return reason

    async def _write_output(self) -> str:
        async with aclosing(self._session.events()) as events:
            async for event in events:
                if isinstance(event, Output):
                    await self._window.acquire()
                    await self._socket.send_bytes(event.data)
                elif isinstance(event, Ended):
                    return event.error or f"the shell exited with status {event.exit_code}"
        return "the session ended"

    async def _write_input(self) -> None:
        while True:
            await self._session.send_input(await self._inputs.get())

    async def _read_browser(self) -> None:
        async for message in self._socket:
            if message.type is WSMsgType.TEXT:
                await self._handle_control(message.data)
            elif message.type is WSMsgType.BINARY and message.data:
                if self._inputs.full():
                    raise invalid("the shell is not reading its input; copy large files with `swarmpy service cp`")
                self._inputs.put_nowait(message.data)
        raise ConnectionResetError("the browser disconnected")

    async def _handle_control(self, text: str) -> None:
        try:
            control = msgspec.json.decode(text, type=_TerminalControlMessage)
        except msgspec.DecodeError as error:
            raise invalid(f"invalid terminal message: {error}") from error
        if control.ack:
            self._window.release()
        if control.size is not None:
            await self._session.resize(*control.size)
