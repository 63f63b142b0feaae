"""Secrets whose data is the output of a command on this machine (`x-command`)."""

from __future__ import annotations

import contextlib
import os
import select
import shlex
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import IO, TYPE_CHECKING, Final

from swarmpy.compose.files.paths import COMMAND_KEY
from swarmpy.deploy.console import Console, format_effects
from swarmpy.deploy.packing.project_files import printable
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.secret import MAX_SECRET_BYTES

if TYPE_CHECKING:
    from swarmpy.compose.configs_secrets import SecretCommand, StackConfigOrSecret
    from swarmpy.deploy.listener import DeployListener

TIMEOUT_S: Final = 60.0
TERMINAL_TIMEOUT_S: Final = 300.0
"""The timeout for a secret's command on a terminal, where the command may be waiting for a password."""

_POLL_INTERVAL_S: Final = 0.1
_CHUNK_BYTES: Final = 1 << 16
_QUOTED_BYTES: Final = 1024
_SSH_KEY_END: Final = b"-----END OPENSSH PRIVATE KEY-----\n"


async def run_secret_commands(
    listener: DeployListener, environ: Mapping[str, str], data: Sequence[StackConfigOrSecret], *, is_allowed: bool
) -> list[StackConfigOrSecret]:
    """Return the secrets and configs. For each that has a command, run the command and use its output as the text.

    The commands run one at a time, so that a vault is unlocked once and prompts do not mix.

    Raises:
        SwarmError: FAILED_PRECONDITION if the user does not allow the commands, or one fails.
    """
    console = listener.console
    if not is_allowed:
        await console.run_blocking(partial(_ask_permission, console, data))
    found = []
    for declared in data:
        if declared.command is None:
            found.append(declared)
            continue
        # Print only the program: its arguments may hold a token, and this line ends up in CI logs.
        program = printable(declared.command.arguments[0])
        if not listener.is_quiet:
            listener.warn(f"Running {program} for secret {declared.name}")
        output = await _run(console, environ, declared.command, f"{_location(declared)}: {program}")
        found.append(replace(declared, text=output.decode(errors="surrogateescape")))
    return found


async def _run(console: Console, environ: Mapping[str, str], command: SecretCommand, subject: str) -> bytes:
    """Return a command's output, and kill the command if this call is cancelled. An error begins with `subject`."""
    is_abandoned = threading.Event()
    with contextlib.nullcontext() if console.shows_stderr else tempfile.TemporaryFile() as stderr:
        try:
            return await console.run_blocking(
                partial(read_output, console, environ, command, stderr=stderr, is_abandoned=is_abandoned.is_set)
            )
        except SwarmError as error:
            messages = "" if stderr is None else _last_lines(stderr)
            raise precondition(f"{subject} {error.message}; nothing was changed{messages}") from error
        finally:
            is_abandoned.set()


def _last_lines(file: IO[bytes]) -> str:
    """Return the end of a file as indented lines, each preceded by a newline."""
    file.seek(max(0, file.seek(0, os.SEEK_END) - _QUOTED_BYTES))
    text = file.read(_QUOTED_BYTES).decode(errors="replace")
    return "".join(f"\n  {printable(line)}" for line in text.splitlines())


def _ask_permission(console: Console, data: Sequence[StackConfigOrSecret]) -> None:
    commands = [(declared, declared.command.arguments) for declared in data if declared.command is not None]
    if not commands:
        return
    heading = "runs these commands on this machine, to get its secrets:"
    if not console.is_interactive():
        programs = (f"{_location(declared)}: {printable(arguments[0])}" for declared, arguments in commands)
        listing = format_effects(f"the stack {heading}", programs)
        raise precondition(f"{listing}\nIf you trust its files, add --allow-commands.")
    lines = (f"{declared.name}: {printable(shlex.join(arguments))}" for declared, arguments in commands)
    if not console.confirm(format_effects(f"The stack {heading}", lines)):
        raise precondition("the commands were not allowed, so nothing was changed")


def _location(secret: StackConfigOrSecret) -> str:
    return printable(f"{secret.node.mapping[COMMAND_KEY].location}: {secret.path}.{COMMAND_KEY}")


def read_output(
    console: Console,
    environ: Mapping[str, str],
    command: SecretCommand,
    timeout_s: float | None = None,
    *,
    stderr: IO[bytes] | None = None,
    is_abandoned: Callable[[], bool] = lambda: False,
) -> bytes:
    """Run a command, and return its standard output as a secret's data.

    Args:
        stderr: the file for the command's standard error. By default, it is this process's standard error.
        is_abandoned: once it returns True, the command is killed as after a timeout.

    Raises:
        SwarmError: FAILED_PRECONDITION. The message has no subject: the caller puts the program's name before it.
    """
    on_terminal = console.has_terminal()
    timeout_s = timeout_s or (TERMINAL_TIMEOUT_S if on_terminal else TIMEOUT_S)
    try:
        process = subprocess.Popen(
            command.arguments,
            cwd=command.directory,
            env=environ,
            stdin=None if console.is_interactive() else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr,
            start_new_session=not on_terminal,  # only a process in the terminal's foreground group can prompt
        )
    except OSError as error:
        fix = (
            "check the directory"
            if str(error.filename) == str(command.directory)
            else "install it, or correct its name"
        )
        reason = f"{printable(str(error.filename))}: {(error.strerror or str(error)).lower()}"
        raise precondition(f"cannot be run ({reason}): {fix}") from error
    deadline_s = time.monotonic() + timeout_s
    with process:
        try:
            output = _wait_for_output(process, lambda: time.monotonic() >= deadline_s or is_abandoned())
        except TimeoutError:
            raise precondition(
                f"did not finish within {timeout_s:g} s: if it is waiting for a password, unlock its vault, or log "
                "in first"
            ) from None
        finally:
            if process.poll() is None:
                with contextlib.suppress(ProcessLookupError):  # macOS reports this for a group that has just exited
                    (os.kill if on_terminal else os.killpg)(process.pid, signal.SIGKILL)
    if status := process.returncode:
        outcome = f"exited with status {status}" if status > 0 else f"was killed by signal {-status}"
        raise precondition(f"{outcome}: see its messages, or run it by hand")
    if not (output := _without_final_newline(output)):
        raise precondition("printed nothing: it must write the secret to standard output")
    return output


def _without_final_newline(output: bytes) -> bytes:
    """Remove the trailing newline from a command's output, except from binary data and SSH keys, which need it."""
    is_binary = b"\0" in output or output.decode(errors="replace").encode() != output
    if is_binary or output.endswith(_SSH_KEY_END):
        return output
    return output.removesuffix(b"\r\n" if output.endswith(b"\r\n") else b"\n")


def _wait_for_output(process: subprocess.Popen[bytes], is_expired: Callable[[], bool]) -> bytes:
    """Read a process's output until it exits. An agent that it has started may keep the pipe open for longer.

    Raises:
        TimeoutError: `is_expired` has returned True.
        SwarmError: FAILED_PRECONDITION if the output is too large for a secret.
    """
    assert process.stdout is not None, "it was started with a pipe"
    output = bytearray()
    while not is_expired():
        has_exited = process.poll() is not None
        is_readable = select.select([process.stdout], [], [], 0 if has_exited else _POLL_INTERVAL_S)[0]
        if is_readable and (chunk := os.read(process.stdout.fileno(), _CHUNK_BYTES)):
            output += chunk
            if len(output) > MAX_SECRET_BYTES + len(b"\r\n"):
                raise precondition(f"printed more than a secret can hold ({MAX_SECRET_BYTES // 1024} KiB)")
        elif has_exited:
            return bytes(output)
        elif is_readable:  # the process has closed its output, but is still running
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_POLL_INTERVAL_S)
    raise TimeoutError
