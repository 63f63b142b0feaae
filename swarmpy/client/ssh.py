"""One SSH login to a host, made by the system's `ssh` and shared by all connections to that host's sockets.

The master process runs `swarmpy system serve-status`, which ends when its standard input does. The login therefore
ends with this process, even if it is killed. Each socket connection is another session of the same login, running
`swarmpy system dial-stdio`; its data does not pass through Python on this side.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from swarmpy.client.contexts import SshHost
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.util.aio.cancellation import wait_readable

T = TypeVar("T")

LOGIN_TIMEOUT_S: Final = 120.0
"""The SSH login timeout, long enough to type a password. Unreachable hosts usually fail sooner (`connect_options`)."""
CONFIG_TIMEOUT_S: Final = 10.0
RESPONSE_TIMEOUT_S: Final = 30.0
EXIT_TIMEOUT_S: Final = 2.0
MAX_RESPONSE_BYTES: Final = 64 * 1024
MAX_DETAIL_LENGTH: Final = 300
MAX_TEMP_DIR_BYTES: Final = 60
"""The maximum length of the temporary directory's path.

A socket's path may have 103 bytes on macOS, and our subdirectory and ssh's temporary file name take the rest.
"""

OPTIONS: Final = (
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    # The rest overrides settings that the user may have made for interactive logins to the same host.
    "ControlPersist=no",
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
    "ForwardX11=no",
    "PermitLocalCommand=no",
    "RemoteCommand=none",
    "RequestTTY=no",
)
# The master stays in the terminal's process group, so that it can prompt. It must survive a Ctrl-C, which commands
# such as `run` pass on to a container.
_IGNORING_INTERRUPTS: Final = ("/bin/sh", "-c", 'trap "" INT QUIT; exec "$@"', "sh")
_PROXY_SETTINGS: Final = ("proxycommand", "proxyjump")
_USAGE_STATUS: Final = 2
_NOT_FOUND_STATUS: Final = 127


def make_socket_directory() -> Path:
    """Create a temporary directory that only this user can enter, with a path short enough for UNIX sockets."""
    is_short = len(os.fsencode(tempfile.gettempdir())) <= MAX_TEMP_DIR_BYTES
    return Path(tempfile.mkdtemp(prefix="swarmpy-", dir=None if is_short else "/tmp"))


def ssh_arguments(host: SshHost, control_path: Path, options: Sequence[str], command: Sequence[str]) -> list[str]:
    """Return the arguments with which ssh runs `command` on a host."""
    return [
        *(word for option in (*options, *OPTIONS) for word in ("-o", option)),
        *("-S", str(control_path).replace("%", "%%")),
        *(("-l", host.user) if host.user else ()),
        *(("-p", str(host.port)) if host.port else ()),
        "--",
        host.name,
        shlex.join(command),
    ]


def read_configuration(program: str, host: SshHost, environ: Mapping[str, str]) -> str:
    """Return ssh's settings for a host, or "" if it cannot tell. The login then reports what is wrong."""
    command = [program, "-G", *ssh_arguments(host, Path("none"), (), ("true",))]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, env=environ, timeout=CONFIG_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout.decode(errors="replace")


def direct_hostname(configuration: str) -> str:
    """Return the name or address that ssh connects to, given the output of `ssh -G`; empty if it uses a proxy."""
    settings = _parse_configuration(configuration)
    has_proxy = any(settings.get(key, "none") != "none" for key in _PROXY_SETTINGS)
    return "" if has_proxy else settings.get("hostname", "")


def _parse_configuration(configuration: str) -> dict[str, str]:
    return dict(line.partition(" ")[::2] for line in configuration.splitlines())


def connect_options(configuration: str) -> tuple[str, ...]:
    """Return our connect timeout, unless the output of `ssh -G` shows a proxy or the user's own timeout.

    ssh's timeout includes the wait for the host's greeting. With a jump host, it would also cover the whole login to
    that jump host, which can take longer.
    """
    settings = _parse_configuration(configuration)
    is_custom = any(settings.get(key, "none") != "none" for key in ("connecttimeout", *_PROXY_SETTINGS))
    return () if is_custom else ("ConnectTimeout=5",)


def exit_error(host: SshHost, status: int, stderr: str, *, was_connected: bool, prompts: bool = True) -> SwarmError:
    """Explain why ssh exited. The error is not retryable, because hosts ban clients that repeat a failed login.

    Args:
        prompts: whether ssh was allowed to ask for a password or a passphrase.
    """
    lines = [line.strip() for line in stderr.splitlines() if line.strip()]
    detail = "".join(filter(str.isprintable, lines[-1]))[:MAX_DETAIL_LENGTH].rstrip(".") if lines else ""
    detail = detail or f"ssh exited with status {status}"
    login = shlex.join(["ssh", *(("-p", str(host.port)) if host.port else ()), str(host._replace(port=0))])
    if was_connected:
        code, message = Code.UNAVAILABLE, f"the SSH connection was lost ({detail})"
    elif status == _NOT_FOUND_STATUS:
        code = Code.FAILED_PRECONDITION
        message = "swarmpy is not in the PATH of SSH commands there: install it, or link it into /usr/local/bin"
    elif status == _USAGE_STATUS:
        code, message = Code.NOT_SUPPORTED, "its swarmpy is too old for remote access: upgrade it"
    elif "REMOTE HOST IDENTIFICATION HAS CHANGED" in stderr:
        code, message = Code.UNAUTHENTICATED, f"its SSH host key has changed: run `{login}` for details"
    elif "Host key verification failed" in stderr:
        code, message = Code.UNAUTHENTICATED, f"its SSH host key is unknown: run `{login}` once to verify and accept it"
    elif "Permission denied (" in stderr or "Too many authentication failures" in stderr:
        code = Code.PERMISSION_DENIED
        message = f"the SSH login was refused ({detail}): check the user and your key with `{login}`"
        if not prompts:
            message += ". No password can be typed here, so load a key with a passphrase into your agent with `ssh-add`"
    else:
        code, message = Code.UNAVAILABLE, f"cannot connect ({detail}): check that `{login}` works"
    return SwarmError(code, message, retryable=False)


class SshConnection:
    """A login to one host. It belongs to no event loop, so consecutive loops can share it."""

    def __init__(self, host: SshHost, state_dir: str, environ: Mapping[str, str], *, prompts: bool) -> None:
        """Create the connection; the first `request` logs in.

        Args:
            state_dir: the node's state directory on the host; empty for the default.
            prompts: whether ssh may ask on the terminal for a password, or to accept a host key.
        """
        program = shutil.which("ssh", path=environ.get("PATH"))
        if program is None:
            raise precondition("ssh is not installed on this machine: install the OpenSSH client")
        self._program = program
        self._host = host
        self._environ = environ
        self._swarmpy = ("swarmpy", f"--state-dir={state_dir}") if state_dir else ("swarmpy",)
        self._directory = make_socket_directory()
        self._sessions: list[subprocess.Popen[bytes]] = []
        self._received = b""
        self._unanswered = 0
        self._was_connected = False
        self._prompts = prompts
        self._connect_options: tuple[str, ...] = ()
        self._master: subprocess.Popen[bytes] | None = None
        self._pipe, self._master_end = socket.socketpair()
        self._pipe.setblocking(False)

    @property
    def is_alive(self) -> bool:
        return self._master is not None and self._master.poll() is None

    async def request(self, request: str, response_type: type[T]) -> T:
        """Send a request of the status protocol and return its response. Calls must not overlap.

        Raises:
            SwarmError: the login failed or was lost; the connection must then be closed.
        """
        master = self._master or await self._log_in()
        limit_s = RESPONSE_TIMEOUT_S if self._was_connected else LOGIN_TIMEOUT_S
        try:
            async with asyncio.timeout(limit_s):
                response = msgspec.json.decode(await self._exchange(request), type=response_type)
        except TimeoutError as error:
            message = f"no response over SSH within {limit_s:g} s: check the load of that host"
            raise SwarmError(Code.UNAVAILABLE, message, retryable=False) from error
        except (EOFError, ConnectionError) as error:
            raise await asyncio.to_thread(self._exit_error, master) from error
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise precondition(
                "unexpected output over SSH: make sure that the shell's startup files on the remote host print "
                "nothing in non-interactive sessions"
            ) from error
        self._was_connected = True
        return response

    def forward(self, connection: socket.socket, name: str) -> subprocess.Popen[bytes]:
        """Connect an accepted socket to the host's socket `name`. The process lasts as long as that connection."""
        self._sessions = [process for process in self._sessions if process.poll() is None]
        process = subprocess.Popen(
            self._command(("ControlMaster=no", "BatchMode=yes"), "dial-stdio", f"--socket={name}"),
            stdin=connection.fileno(),
            stdout=connection.fileno(),
            stderr=subprocess.DEVNULL,  # the next status request gives the reason for a failure
            env=self._environ,
            start_new_session=True,
        )
        self._sessions.append(process)
        return process

    def close(self) -> None:
        """End all ssh processes and wait for them."""
        self._pipe.close()
        self._master_end.close()
        processes = [*self._sessions, self._master] if self._master else []
        for process in processes:
            process.terminate()
        for process in processes:
            _wait_or_kill(process)
        shutil.rmtree(self._directory, ignore_errors=True)

    async def _log_in(self) -> subprocess.Popen[bytes]:
        configuration = await asyncio.to_thread(read_configuration, self._program, self._host, self._environ)
        self._connect_options = connect_options(configuration)
        return self._start_master()

    def _start_master(self) -> subprocess.Popen[bytes]:
        options = ("ControlMaster=yes",) if self._prompts else ("ControlMaster=yes", "BatchMode=yes")
        command = [*_IGNORING_INTERRUPTS, *self._command(options, "serve-status")]
        with self._master_end as end, (self._directory / "stderr").open("wb") as stderr:
            self._master = subprocess.Popen(
                command, stdin=end.fileno(), stdout=end.fileno(), stderr=stderr, env=self._environ
            )
        return self._master

    def _command(self, options: Sequence[str], *arguments: str) -> list[str]:
        command = (*self._swarmpy, "system", *arguments)
        options = (*options, *self._connect_options)
        return [self._program, *ssh_arguments(self._host, self._directory / "ssh", options, command)]

    async def _exchange(self, request: str) -> bytes:
        """Return the response line for a request, skipping the responses to requests that were cancelled."""
        loop = asyncio.get_running_loop()
        self._unanswered += 1
        await loop.sock_sendall(self._pipe, f"{request}\n".encode())
        line = b""
        while self._unanswered:
            while b"\n" not in self._received and len(self._received) < MAX_RESPONSE_BYTES:
                await wait_readable(self._pipe.fileno())
                if not (data := self._pipe.recv(MAX_RESPONSE_BYTES)):
                    raise EOFError
                self._received += data
            line, _, self._received = self._received.partition(b"\n")
            self._unanswered -= 1
        return line

    def _exit_error(self, master: subprocess.Popen[bytes]) -> SwarmError:
        status = _wait_or_kill(master)
        with (self._directory / "stderr").open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - MAX_RESPONSE_BYTES))
            stderr = file.read().decode(errors="replace")
        return exit_error(self._host, status, stderr, was_connected=self._was_connected, prompts=self._prompts)


def _wait_or_kill(process: subprocess.Popen[bytes]) -> int:
    with contextlib.suppress(subprocess.TimeoutExpired):
        return process.wait(EXIT_TIMEOUT_S)
    process.kill()
    return process.wait()
