"""restic processes: finding the program, pointing it at a repository, and ending it with its caller."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import re
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmpy.backup.restic.errors import ErrorOutput
from swarmpy.backup.restic.location import RESTIC_REQUIREMENT, find_restic_defect, restic_candidates
from swarmpy.daemon.programs import which
from swarmpy.errors import precondition
from swarmpy.linux import syscalls
from swarmpy.model.storage.backup_target import DIRECTORY, REST, S3, SFTP, RepositoryAccess, target_kind
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.aio.processes import spawn

CHUNK_BYTES: Final = 512 * 1024
_REAP_TIMEOUT_S: Final = 2.0
"""How long to wait for a killed restic. It may be stuck on a hung disk, and the caller has paused tasks to resume."""
_MAX_LINE_BYTES: Final = 8192
_LAUNCHER: Final = ("setpriv", "--pdeathsig", "KILL", "nice", "-n", "10")
"""Runs restic at low priority, and kills it if its parent dies, because a restarted parent would not know about it."""
_INHERITED: Final = re.compile(r"PATH|SSL_CERT_(FILE|DIR)|(HTTPS?|NO)_PROXY", re.IGNORECASE)
_SSH_OPTIONS: Final = (
    *("BatchMode=yes", "IdentitiesOnly=yes", "StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null"),
    *("UpdateHostKeys=no", "ConnectTimeout=20", "ServerAliveInterval=20", "LogLevel=ERROR"),
    *("ControlMaster=auto", "ControlPersist=30"),
)
"""A node's restic commands share one SSH connection, since servers limit the number and rate of logins.

The connection is closed 30 s after the last command.
"""


def repository_url(access: RepositoryAccess) -> str:
    """Return the URL of a repository in its target. The layout is flat, since REST servers limit the depth."""
    return f"{access.url.rstrip('/')}/{f'volume-{access.volume}' if access.volume else 'swarm'}"


def restic_location(url: str) -> str:
    """Return a URL in restic's syntax, such as `s3:https://host/bucket` for `s3://host/bucket`."""
    kind = target_kind(url)
    scheme, _, rest = url.partition("://")
    if kind == SFTP:
        server, _, path = rest.partition("/")
        # restic takes a path as relative to the home directory, unless a second slash precedes it.
        return f"sftp://{server}/{path[2:] if path.startswith('~/') else f'/{path}'}"
    return url if kind == DIRECTORY else f"{kind}:{scheme.partition('+')[2] or 'https'}://{rest}"


async def find_restic(environ: Mapping[str, str]) -> str:
    """Return the path of the release's own restic, or else of the one on PATH. Raises if it is missing or too old."""
    program = next(filter(None, (which(name, environ) for name in restic_candidates())), None)
    if program is None:
        raise precondition(f"restic is not installed on the node: install {RESTIC_REQUIREMENT}")
    async with ResticCommand(program, (program,), {}).start("version") as output:
        text = (await output.read()).decode(errors="replace")
    if defect := find_restic_defect(text):
        raise precondition(f"the node's restic {defect}: install {RESTIC_REQUIREMENT}")
    return program


@contextlib.contextmanager
def memory_file(text: str = "") -> Iterator[Path]:
    """Yield a path from which child processes can read `text`. It is never on disk, and vanishes with this process."""
    with os.fdopen(syscalls.memfd_create("restic"), "w") as file:
        os.fchmod(file.fileno(), 0o600)  # ssh refuses a key that others could read
        file.write(text)
        file.flush()
        yield descriptor_path(file.fileno())


def descriptor_path(descriptor: int) -> Path:
    """Return the path by which a child process opens one of this process's descriptors."""
    return Path(f"/proc/{os.getpid()}/fd/{descriptor}")


@dataclass(frozen=True, slots=True, repr=False)
class ResticCommand:
    """restic with its options and environment for one repository. `location` names the repository in errors."""

    location: str
    arguments: tuple[str, ...]
    environment: Mapping[str, str]

    @contextlib.asynccontextmanager
    async def start(
        self, *arguments: str, wrapper: Sequence[str] = (), max_retries: float = float("inf")
    ) -> AsyncIterator[asyncio.StreamReader]:
        """Start restic and yield its output.

        Leaving the `async with` block waits for restic to exit. If restic fails, the block is cancelled; if the block
        fails, restic is stopped.

        Args:
            wrapper: a command that executes the rest of its command line.
            max_retries: how often restic may repeat a failed request.
        """
        command, pipe = (*_LAUNCHER, *wrapper, *self.arguments, *arguments), asyncio.subprocess.PIPE
        try:
            restic = await spawn(
                *command,
                reap_timeout_s=_REAP_TIMEOUT_S,
                env={"PATH": os.environ.get("PATH", os.defpath), **self.environment},
                stdin=asyncio.subprocess.DEVNULL,
                stdout=pipe,
                stderr=pipe,
                limit=CHUNK_BYTES,
                start_new_session=True,
            )
        except OSError as error:
            raise precondition(f"cannot start restic: {error}") from error
        async with restic as process:
            assert process.stdout is not None
            with unwrap_exception_group():
                async with asyncio.TaskGroup() as group:
                    watching = group.create_task(self._watch(process, max_retries))
                    yield process.stdout
                    # Wait for the watcher inside the group. If the watcher failed while the group is exiting, older
                    # Pythons would leave the current task marked as cancelled, and its next timeout would raise
                    # CancelledError.
                    await asyncio.wait([watching])

    async def _watch(self, process: asyncio.subprocess.Process, max_retries: float) -> None:
        assert process.stderr is not None
        output, rest = ErrorOutput(), b""
        while chunk := await process.stderr.read(_MAX_LINE_BYTES):
            *lines, rest = (rest[:_MAX_LINE_BYTES] + chunk).split(b"\n")
            for line in lines:
                output.add(line.decode(errors="replace"))
            if output.retries > max_retries or output.is_fatal:
                raise output.to_error(self.location, None)
        if not output.has_succeeded(await process.wait()):
            raise output.to_error(self.location, process.returncode)


def build_command(
    program: str, access: RepositoryAccess, work_dir: Path, environ: Mapping[str, str], cleanup: contextlib.ExitStack
) -> ResticCommand:
    """Return the command for a repository. No secret is on its command line, which every user of the node can read.

    Args:
        work_dir: an existing directory for restic's cache and temporary files.
        cleanup: closes the files that the command refers to.
    """
    url, credentials = repository_url(access), access.credentials
    kind, options = target_kind(url), ["--json", "--quiet"]
    environment = {name: value for name, value in environ.items() if _INHERITED.fullmatch(name)} | {
        "RESTIC_REPOSITORY": restic_location(url),
        "RESTIC_PASSWORD": access.password,
        "RESTIC_CACHE_DIR": str(work_dir / "cache"),
        "TMPDIR": str(work_dir),
        "TZ": "UTC",
    }
    if kind == S3:
        environment |= {"AWS_ACCESS_KEY_ID": credentials.username, "AWS_SECRET_ACCESS_KEY": credentials.password}
        environment |= {"AWS_DEFAULT_REGION": credentials.region}
    elif kind == REST:
        environment |= {"RESTIC_REST_USERNAME": credentials.username, "RESTIC_REST_PASSWORD": credentials.password}
    elif kind == SFTP:
        key = cleanup.enter_context(memory_file(f"{credentials.ssh_key.strip()}\n"))
        hosts = cleanup.enter_context(memory_file("".join(f"* {key}\n" for key in credentials.ssh_host_keys)))
        files = (f"UserKnownHostsFile={hosts}", f"ControlPath={_login_socket(access, work_dir, cleanup)}")
        settings = " ".join(f"-o {option}" for option in (*_SSH_OPTIONS, *files))
        options += ["--option", f"sftp.args=-F /dev/null -i {key} {settings}"]
    if credentials.ca_certificate:
        options += ["--cacert", str(cleanup.enter_context(memory_file(credentials.ca_certificate)))]
    return ResticCommand(url, (program, *options), environment)


def _login_socket(access: RepositoryAccess, work_dir: Path, cleanup: contextlib.ExitStack) -> Path:
    """Return the control socket of the shared SSH connection.

    Each set of keys gets its own socket, so that the server really checks those keys.
    """
    directory = os.open(work_dir, os.O_PATH)  # the directory's own path may be too long for a socket
    cleanup.callback(os.close, directory)
    login = "\n".join((access.url, access.credentials.ssh_key, *access.credentials.ssh_host_keys))
    return descriptor_path(directory) / f"ssh-{hashlib.sha256(login.encode()).hexdigest()[:32]}"
