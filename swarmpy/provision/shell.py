"""Calls of the functions in `host.sh`, as root on a host, through the system's ssh."""

from __future__ import annotations

import asyncio
import contextlib
import io
import math
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from importlib import resources
from pathlib import Path
from typing import IO, Final

from swarmpy.client.contexts import SshHost
from swarmpy.client.ssh import (
    EXIT_TIMEOUT_S,
    direct_hostname,
    exit_error,
    make_socket_directory,
    read_configuration,
    ssh_arguments,
)
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.host_programs import MIN_VERSIONS
from swarmpy.util.aio.processes import spawn

CALL_TIMEOUT_S: Final = 1200.0
"""The timeout of one call on a host, long enough to install packages from a slow mirror.

A dead connection does not take this long, because ssh notices it within seconds.
"""
UPLOAD_TIMEOUT_S: Final = 3600.0
MAX_OUTPUT_BYTES: Final = 64 * 1024
MAX_ERROR_LINES: Final = 3
UPLOAD_PATH: Final = "/opt/swarmpy/releases/.upload"

_SSH_FAILED: Final = 255
_NO_SUDO: Final = 77
_NO_PASSWORD: Final = 78
_CHUNK_BYTES: Final = 64 * 1024
_STARTED: Final = "swarmpy-started"
"""A marker that every remote command prints first. Any output before it comes from the SSH login."""
# The first line of the input is sudo's password, if any. The script first tests the password by itself, because after a
# wrong password sudo would read the following input lines as further attempts.
_AS_ROOT: Final = (
    f'echo {_STARTED}; IFS= read -r password; export LOGIN_PATH="$PATH"; [ "$(id -u)" -ne 0 ] || exec "$@"; '
    'set -- env "SSH_CONNECTION=$SSH_CONNECTION" "LOGIN_PATH=$PATH" "$@"; '
    'refusal=$(sudo -n true 2>&1) && exec sudo -n "$@"; '
    f'[ -n "$password" ] || {{ echo "$refusal" >&2; command -v sudo || exit {_NO_SUDO}; exit {_NO_PASSWORD}; }}; '
    f'printf "%s\\n" "$password" | sudo -Sk -p "" true || exit {_NO_SUDO}; '
    '{ printf "%s\\n" "$password"; cat; } | sudo -Sk -p "" "$@"'
)
_READ_PASSWORD: Final = "import getpass, os, sys; os.write(1, os.fsencode(getpass.getpass(sys.argv[1])))"
_OPTIONS: Final = ("ConnectTimeout=15", "ControlMaster=auto", "ControlPersist=60")
"""SSH options that make all calls to a host share one connection, since firewalls limit the rate of SSH logins.

If this process is killed, the connection closes a minute later.
"""


def script(function: str, *arguments: str) -> str:
    """Return a shell script that calls one function of `host.sh`."""
    functions = resources.files(__package__).joinpath("host.sh").read_text()
    call = shlex.join((function, *arguments))
    minimums = f"min_restic={MIN_VERSIONS['restic']} min_crun={MIN_VERSIONS['crun']}"
    return f"#!/bin/sh\n{minimums}\n{functions}\n{call} </dev/null\n"


class _PasswordNeededError(SwarmError):
    """The host has sudo, which refuses to work without a password."""


class HostShell:
    """Runs commands as root on hosts. Logins need a key or an agent, since several run at a time.

    Call `close` to log out.

    Args:
        prompts: whether to ask on the terminal to accept an unknown host key, and for sudo's password.
    """

    def __init__(self, environ: Mapping[str, str], *, prompts: bool) -> None:
        program = shutil.which("ssh", path=environ.get("PATH"))
        if program is None:
            raise precondition("ssh is not installed on this machine: install the OpenSSH client")
        self._program, self._environ, self._prompts = program, environ, prompts
        self._terminal = asyncio.Lock()
        self._directory = make_socket_directory()
        self._sockets: dict[SshHost, Path] = {}
        self._passwords: dict[SshHost, bytes] = {}

    def close(self) -> None:
        for host, path in self._sockets.items():
            if path.exists():
                command = [self._program, "-O", "exit", *ssh_arguments(host, path, (), ())[:-1]]
                with contextlib.suppress(subprocess.TimeoutExpired):  # ssh closes an idle connection by itself
                    subprocess.run(command, capture_output=True, env=self._environ, timeout=EXIT_TIMEOUT_S, check=False)
        shutil.rmtree(self._directory, ignore_errors=True)

    async def call(self, host: SshHost, function: str, *arguments: str) -> dict[str, str]:
        """Call a function of `host.sh`, and return the `NAME=VALUE` lines that it printed.

        If the login shell printed anything, that is added as `startup_output`.

        Raises:
            SwarmError: the login, sudo or the function failed.
        """
        text = io.BytesIO(script(function, *arguments).encode())
        try:
            output = await self._run_script(host, text)
        except _PasswordNeededError:
            if not (self._prompts and os.isatty(2)):
                raise
            async with self._terminal:
                self._passwords[host] = await _ask_password(f"{host}: password for sudo: ")
            output = await self._run_script(host, text)
        startup, _, output = output.partition(f"{_STARTED}\n")
        lines = dict(line.strip().split("=", 1) for line in _printable(output).splitlines() if "=" in line)
        return lines | ({"startup_output": startup} if startup else {})

    async def login_addresses(self, host: SshHost) -> list[str]:
        """Return the addresses at which this machine's ssh reaches a host; empty if it goes through a proxy."""
        name = direct_hostname(await asyncio.to_thread(read_configuration, self._program, host, self._environ))
        if not name:
            return []
        try:
            found = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except OSError as error:
            raise SwarmError(Code.UNAVAILABLE, f"cannot resolve {name} ({error.strerror}): try again") from error
        return [str(address[0]) for *_, address in found]

    async def upload(self, host: SshHost, archive: Path) -> None:
        """Copy an archive to where `install_release` expects it."""
        receive = 'umask 022; mkdir -p "${0%/*}" && cat >"$0" || { rm -f "$0"; exit 1; }'
        with await asyncio.to_thread(archive.open, "rb") as file:
            await self._run(host, ("sh", "-c", receive, UPLOAD_PATH), file, UPLOAD_TIMEOUT_S)

    async def _run_script(self, host: SshHost, text: IO[bytes]) -> str:
        try:
            return await self._run(host, ("sh",), text, CALL_TIMEOUT_S)
        except SwarmError as error:
            if error.code is not Code.UNAUTHENTICATED or not self._prompts:
                raise
            async with self._terminal:  # the host key may just be new; ask about one host at a time
                return await self._run(host, ("sh",), text, CALL_TIMEOUT_S, is_batch=False)

    async def _run(
        self, host: SshHost, command: Sequence[str], stdin: IO[bytes], timeout_s: float, *, is_batch: bool = True
    ) -> str:
        # Never prompt for an SSH password or passphrase: the installation would work, but the later login to the node,
        # which cannot prompt, would fail.
        options = (*_OPTIONS, "BatchMode=yes" if is_batch else "NumberOfPasswordPrompts=0")
        path = self._sockets.setdefault(host, self._directory / str(len(self._sockets)))
        arguments = ssh_arguments(host, path, options, ("sh", "-c", _AS_ROOT, "sh", *command))
        stdin.seek(0)
        with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
            ssh = await spawn(
                self._program, *arguments, stdin=subprocess.PIPE, stdout=stdout, stderr=stderr, env=self._environ
            )
            try:
                async with ssh as process, asyncio.timeout(timeout_s):
                    await _send(process, self._passwords.get(host, b""), stdin)
                    status = await process.wait()
            except TimeoutError as error:
                message = f"a step took longer than {timeout_s / 60:g} minutes: check the host and its network"
                raise SwarmError(Code.UNAVAILABLE, message) from error
            output = _tail(stdout)
            if status or _STARTED not in output:
                raise _explain(host, status, _printable(output), _printable(_tail(stderr)))
            return output


async def _send(process: asyncio.subprocess.Process, password: bytes, file: IO[bytes]) -> None:
    """Write sudo's password and then `file` to the process's standard input.

    If the process stops reading, no error is raised here, because its exit status gives the reason.
    """
    assert process.stdin is not None
    with contextlib.closing(process.stdin) as pipe, contextlib.suppress(ConnectionError):
        pipe.write(password + b"\n")
        while chunk := file.read(_CHUNK_BYTES):
            pipe.write(chunk)
            await pipe.drain()


async def _ask_password(prompt: str) -> bytes:
    """Read a password from the terminal. This uses a child process, because Ctrl-C would not end a thread."""
    command = (sys.executable, "-I", "-c", _READ_PASSWORD, prompt)
    # The child is never killed: Ctrl-C reaches it too, and it must turn the terminal's echo back on.
    async with await spawn(*command, grace_s=math.inf, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        return (await process.communicate())[0]


def _tail(file: IO[bytes]) -> str:
    file.seek(max(0, file.seek(0, 2) - MAX_OUTPUT_BYTES))
    return file.read().decode(errors="replace")


def _printable(text: str) -> str:
    return "".join(character for character in text if character.isprintable() or character == "\n")


def _last_lines(text: str) -> str:
    return "; ".join([line.strip() for line in text.splitlines() if line.strip()][-MAX_ERROR_LINES:])


def _explain(host: SshHost, status: int, stdout: str, stderr: str) -> SwarmError:
    has_started = _STARTED in stdout
    if status == _SSH_FAILED:
        return exit_error(host, status, stderr, was_connected=has_started, prompts=False)
    if not has_started:  # a forced command, no shell, or an expired password
        detail = _last_lines(f"{stderr}\n{stdout}") or f"exit status {status}"
        return precondition(
            f"this login does not run commands ({detail}): log in as a user with a shell and sudo, as in USER@HOST"
        )
    if status in (_NO_SUDO, _NO_PASSWORD):
        message = (
            f"cannot become root ({_last_lines(stderr)}): log in as root, or as a user with sudo. Its password must be "
            "typed on a terminal, so scripts need NOPASSWD"
        )
        return (_PasswordNeededError if status == _NO_PASSWORD else SwarmError)(Code.PERMISSION_DENIED, message)
    return precondition(_last_lines(stderr) or f"a command exited with status {status}")
