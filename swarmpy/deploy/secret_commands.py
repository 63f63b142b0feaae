"""Secrets whose data is the output of a command on this machine (`x-command`)."""

from __future__ import annotations

import contextlib
import os
import select
import shlex
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from swarmpy.deploy.console import Console, format_effects
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.secret import MAX_SECRET_BYTES
from swarmpy.shipping.project_files import printable
from swarmpy.stack.files.paths import COMMAND_KEY

if TYPE_CHECKING:
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.stack.configs_secrets import SecretCommand, StackConfigOrSecret

TIMEOUT_S: Final = 60.0
TERMINAL_TIMEOUT_S: Final = 300.0
"""The timeout for a secret's command on a terminal, where the command may be waiting for a password."""

_POLL_INTERVAL_S: Final = 0.1
_CHUNK_BYTES: Final = 1 << 16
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
        try:
            output = await console.run_blocking(partial(read_output, console, environ, declared.command))
        except SwarmError as error:
            raise precondition(f"{_location(declared)}: {program} {error.message}; nothing was changed") from error
        found.append(replace(declared, text=output.decode(errors="surrogateescape")))
    return found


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
    console: Console, environ: Mapping[str, str], command: SecretCommand, timeout_s: float | None = None
) -> bytes:
    """Run a command, and return its standard output as a secret's data. Its standard error is passed through.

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
    with process:
        try:
            output = _wait_for_output(process, time.monotonic() + timeout_s)
        except subprocess.TimeoutExpired:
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
        raise precondition(f"{outcome}: see its messages above, or run it by hand")
    if not (output := _without_final_newline(output)):
        raise precondition("printed nothing: it must write the secret to standard output")
    return output


def _without_final_newline(output: bytes) -> bytes:
    """Remove the trailing newline from a command's output, except from binary data and SSH keys, which need it."""
    is_binary = b"\0" in output or output.decode(errors="replace").encode() != output
    if is_binary or output.endswith(_SSH_KEY_END):
        return output
    return output.removesuffix(b"\r\n" if output.endswith(b"\r\n") else b"\n")


def _wait_for_output(process: subprocess.Popen[bytes], deadline_s: float) -> bytes:
    """Read a process's output until it exits. An agent that it has started may keep the pipe open for longer.

    Raises:
        subprocess.TimeoutExpired: the deadline has passed.
        SwarmError: FAILED_PRECONDITION if the output is too large for a secret.
    """
    assert process.stdout is not None, "it was started with a pipe"
    output = bytearray()
    while time.monotonic() < deadline_s:
        has_exited = process.poll() is not None
        if select.select([process.stdout], [], [], 0 if has_exited else _POLL_INTERVAL_S)[0]:
            if not (chunk := os.read(process.stdout.fileno(), _CHUNK_BYTES)):
                break
            output += chunk
            if len(output) > MAX_SECRET_BYTES + len(b"\r\n"):
                raise precondition(f"printed more than a secret can hold ({MAX_SECRET_BYTES // 1024} KiB)")
        elif has_exited:
            break
    process.wait(max(0.0, deadline_s - time.monotonic()))
    return bytes(output)
