"""The `docker top` endpoint."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from aiohttp import web

from swarmpy.docker_json.process_table import TITLES, format_process_row
from swarmpy.engine_api.call import ApiCall, json_response
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.profiles import SocketAccessProfile
from swarmpy.util.aio.processes import run_process

_DEFAULT_PS_ARGS: Final = ("", "-ef")
_PID: Final = "PID"
MAX_PS_ARGS: Final = 1000
_PS_TIMEOUT_S: Final = 10.0


async def top(call: ApiCall) -> web.Response:
    """List a container's processes. With `ps_args`, run the host's ps as Docker does."""
    processes = await call.client.containers.top(await call.path_container())
    ps_args = call.query("ps_args")
    # Restricted sockets get only the default columns, because some ps options reveal environment variables.
    if ps_args in _DEFAULT_PS_ARGS or call.profile is not SocketAccessProfile.FULL:
        return json_response({"Titles": TITLES, "Processes": [format_process_row(process) for process in processes]})
    pids = [str(process.pid) for process in processes]
    titles, *rows = await _ps(ps_args, pids)
    if _PID not in titles:
        raise ApiError(400, f"the output of ps {ps_args} has no PID column: add it to the arguments")
    return json_response({"Titles": titles, "Processes": list(_rows_for_pids(pids, titles, rows))})


async def _ps(ps_args: str, pids: Iterable[str]) -> list[list[str]]:
    """Run ps and return its lines split into words, header first. Other processes than `pids` may be included.

    The PIDs are passed because arguments such as `-o pid,args` otherwise select only our own terminal's processes. Not
    every ps accepts PIDs with all arguments, so on failure it is retried without them.

    Raises:
        ApiError: 400, ps rejects the arguments; 501, the node has no ps.
    """
    if len(ps_args) > MAX_PS_ARGS or "\0" in ps_args:
        raise ApiError(400, f"invalid ps_args: at most {MAX_PS_ARGS} characters are allowed, and no NUL")
    try:
        arguments = shlex.split(ps_args)
    except ValueError as error:
        raise ApiError(400, f"cannot parse ps_args {ps_args!r}: {error}") from error
    try:
        done = await run_process("ps", *arguments, f"-q{','.join(pids)}", timeout_s=_PS_TIMEOUT_S)
        if done.returncode or not done.stdout:
            done = await run_process("ps", *arguments, timeout_s=_PS_TIMEOUT_S)
    except FileNotFoundError as error:
        raise ApiError(
            501, "ps is not installed on this node: omit the ps arguments, or install it (Debian: procps)"
        ) from error
    if done.returncode or not done.stdout:
        message = done.stderr.decode(errors="replace").strip().partition("\n")[0]
        raise ApiError(400, f"ps {ps_args} failed: {message or 'no error output'}")
    return [line.split() for line in done.stdout.decode(errors="replace").splitlines() if line.strip()]


def _rows_for_pids(pids: Collection[str], titles: list[str], rows: list[list[str]]) -> Iterator[list[str]]:
    """Yield the rows for `pids`, joining surplus words into the last column."""
    pid_column, last = titles.index(_PID), len(titles) - 1
    for row in rows:
        if len(row) > pid_column and row[pid_column] in pids:
            yield [*row[:last], " ".join(row[last:])]
