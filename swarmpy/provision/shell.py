"""Calls of the functions in `host.sh`, as root on a host, through the system's ssh."""

from __future__ import annotations

import asyncio
import contextlib
import shlex
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from importlib import resources
from pathlib import Path
from typing import IO, Final

from swarmpy.client.contexts import SshHost
from swarmpy.client.ssh import exit_error, ssh_arguments
from swarmpy.errors import Code, SwarmError, precondition

CALL_TIMEOUT_S: Final = 1200.0
"""Enough for packages from a slow mirror. ssh notices a dead connection by itself, within seconds."""
UPLOAD_TIMEOUT_S: Final = 3600.0
MAX_OUTPUT_BYTES: Final = 64 * 1024
MAX_ERROR_LINES: Final = 3
UPLOAD_PATH: Final = "/opt/swarmpy/releases/.upload"

_SSH_FAILED: Final = 255
_NO_SUDO: Final = 77
_AS_ROOT: Final = (
    f'[ "$(id -u)" != 0 ] || exec "$@"; sudo -n true || exit {_NO_SUDO}; '
    'exec sudo -n env "SSH_CONNECTION=$SSH_CONNECTION" "$@"'
)


def script(function: str, *arguments: str) -> str:
    """Return a shell script that calls one function of `host.sh`."""
    functions = resources.files(__package__).joinpath("host.sh").read_text()
    return f"#!/bin/sh\n{functions}\n{shlex.join((function, *arguments))} </dev/null\n"


class HostShell:
    """Runs commands as root on hosts. Logins need a key or an agent, since several run at a time.

    Args:
        prompts: whether ssh may ask on the terminal to accept an unknown host key.
    """

    def __init__(self, environ: Mapping[str, str], *, prompts: bool) -> None:
        program = shutil.which("ssh", path=environ.get("PATH"))
        if program is None:
            raise precondition("ssh is not installed on this machine: install the OpenSSH client")
        self._program, self._environ, self._prompts = program, environ, prompts
        self._terminal = asyncio.Lock()

    async def call(self, host: SshHost, function: str, *arguments: str) -> dict[str, str]:
        """Call a function of `host.sh`, and return the `NAME=VALUE` lines that it printed.

        Raises:
            SwarmError: the login, sudo or the function failed.
        """
        with tempfile.TemporaryFile() as text:
            text.write(script(function, *arguments).encode())
            try:
                output = await self._run(host, ("sh",), text, CALL_TIMEOUT_S)
            except SwarmError as error:
                if error.code is not Code.UNAUTHENTICATED or not self._prompts:
                    raise
                async with self._terminal:  # the host key may just be new; ask about one host at a time
                    output = await self._run(host, ("sh",), text, CALL_TIMEOUT_S, is_batch=False)
        return dict(line.strip().split("=", 1) for line in output.splitlines() if "=" in line)

    async def upload(self, host: SshHost, archive: Path) -> None:
        """Copy an archive to where `install_release` expects it."""
        receive = 'umask 022; mkdir -p "${0%/*}" && cat >"$0" || { rm -f "$0"; exit 1; }'
        with await asyncio.to_thread(archive.open, "rb") as file:
            await self._run(host, ("sh", "-c", receive, UPLOAD_PATH), file, UPLOAD_TIMEOUT_S)

    async def _run(
        self, host: SshHost, command: Sequence[str], stdin: IO[bytes], timeout_s: float, *, is_batch: bool = True
    ) -> str:
        options = ("ConnectTimeout=15", *(("BatchMode=yes",) if is_batch else ()))
        arguments = ssh_arguments(host, Path("none"), options, ("sh", "-c", _AS_ROOT, "sh", *command))
        stdin.seek(0)
        with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
            process = await asyncio.create_subprocess_exec(
                self._program, *arguments, stdin=stdin, stdout=stdout, stderr=stderr, env=self._environ
            )
            try:
                status = await asyncio.wait_for(process.wait(), timeout_s)
            except TimeoutError as error:
                message = f"a step took longer than {timeout_s / 60:g} minutes: check the host and its network"
                raise SwarmError(Code.UNAVAILABLE, message) from error
            finally:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()
            if status:
                raise _explain(host, status, _tail(stderr))
            return _tail(stdout)


def _tail(file: IO[bytes]) -> str:
    file.seek(max(0, file.seek(0, 2) - MAX_OUTPUT_BYTES))
    text = file.read().decode(errors="replace")
    return "".join(character for character in text if character.isprintable() or character == "\n")


def _explain(host: SshHost, status: int, stderr: str) -> SwarmError:
    if status == _SSH_FAILED:
        return exit_error(host, status, stderr, was_connected=False)
    detail = "; ".join([line.strip() for line in stderr.splitlines() if line.strip()][-MAX_ERROR_LINES:])
    if status == _NO_SUDO:
        message = f"cannot become root ({detail}): log in as root, or give this user sudo with NOPASSWD"
        return SwarmError(Code.PERMISSION_DENIED, message)
    return precondition(detail or f"a command exited with status {status}")
