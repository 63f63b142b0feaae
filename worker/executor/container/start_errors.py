"""Translation of runc and crun start errors into reasons and readable messages."""

from __future__ import annotations

import re
from typing import Final

from swarmpy.daemon.containerd import SHIM
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.reasons import Reason

BLOCKED_BY_ABORTED_START: Final = "the container is still blocked by an earlier, aborted start"

_RUNC_EXEC_PREFIX: Final = r'exec: \\?"(?P<name>[^"\\]+)\\?": '
_NOT_IN_PATH: Final = (
    Reason.COMMAND_NOT_FOUND,
    "command not found: {name!r} is not in the container's PATH",
)
_MISSING: Final = (Reason.COMMAND_NOT_FOUND, "command not found: the image has no {name!r}")
_NOT_EXECUTABLE: Final = (
    Reason.COMMAND_NOT_EXECUTABLE,
    "command {name!r} in the image is not executable; set its execute bit or use another command",
)
_UNNAMED_NOT_EXECUTABLE: Final = (
    Reason.COMMAND_NOT_EXECUTABLE,
    "the command in the image is not executable; set its execute bit or use another command",
)
_NO_INTERPRETER: Final = (
    Reason.INTERPRETER_NOT_FOUND,
    "command {name!r} cannot be run: its interpreter or loader is not in the image",
)
_WRONG_FORMAT: Final = (
    Reason.EXEC_FORMAT,
    "command {name!r} is for another platform than this node's, or is not a valid executable",
)
_INVALID_CPUSET: Final = (
    Reason.NONE,
    "the cpuset {name} includes CPUs or memory nodes that are not available to containers on this node",
)
_MESSAGES_BY_PATTERN: Final = (
    # runc
    (r'failed to write \\?"(?P<name>[^"\\]+)\\?": write \S+/cpuset\.(?:cpus|mems): ', _INVALID_CPUSET),
    (rf"{_RUNC_EXEC_PREFIX}executable file not found in \$PATH", _NOT_IN_PATH),
    (rf"{_RUNC_EXEC_PREFIX}stat (?P=name): no such file or directory", _MISSING),
    (rf"{_RUNC_EXEC_PREFIX}(?:permission denied|is a directory)", _NOT_EXECUTABLE),
    (r"exec (?P<name>\S+): no such file or directory", _NO_INTERPRETER),
    (r"exec (?P<name>\S+): exec format error", _WRONG_FORMAT),
    # crun
    (r"executable file `(?P<name>[^`/]+)` not found", _NOT_IN_PATH),
    (r"executable file `(?P<name>[^`]+)` not found", _MISSING),
    (r"the path `(?P<name>[^`]+)` (?:exists but it is not executable|is not a regular file)", _NOT_EXECUTABLE),
    (r"open executable: (?:Permission denied|Operation not permitted)", _UNNAMED_NOT_EXECUTABLE),
)
# Matches when containerd cannot find the shim, or the shim cannot find the OCI runtime. The second error resembles
# runc's error for a missing command.
_NO_RUNTIME_PATTERN: Final = re.compile(
    rf'binary not installed \\?"{SHIM}|(?:/log\.json: no such file or directory\)|OCI runtime exec failed): '
    rf"(?:{_RUNC_EXEC_PREFIX}executable file not|fork/exec (?P<path>[^\s:]+): no such file)"
)
_UNDELETABLE_PATTERN: Final = re.compile(r"failed to delete task: fork/exec [^\s:]+: no such file")
_RUNTIME_ERROR_PATTERN: Final = re.compile(r"OCI runtime \w+ failed")
# Matches runc's and crun's errors from inside the container, such as its process limit or a missing working directory.
_IN_CONTAINER_PATTERN: Final = re.compile(r"start(?:ing)? container process|\b(?:chdir|clone|fork)\b(?!/)")
# runc reports these with the same prefix, but they are failures of the node's kernel.
_IN_KERNEL_PATTERN: Final = re.compile(r"adding pid \d+ to cgroups|seccomp filter into kernel|create session key")
_INVALID_NETNS: Final = "invalid netns path"
_ID_IN_USE: Final = r"container (?:with given ID|`[^`\s]+`) already exists"
_BUNDLE: Final = r"/io\.containerd\.runtime\.v2\.task/[^/\s]+/[^/\s:]+"
# Matches errors about the OCI bundle directory or its direct entries, but not about files in the container's rootfs.
# They occur if an earlier start has already created these files, or if the rollback of that start is deleting them now.
_ABORTED_START_PATTERN: Final = re.compile(
    rf"{_BUNDLE}(?:/[^/\s:]+)?: (?:file exists|no such file or directory)|{_ID_IN_USE}"
)
_ERROR_PREFIX_PATTERN: Final = re.compile(
    r"^.*?(?:OCI runtime \w+ failed|failed to create shim task|failed to create shim): "
)


def is_aborted_start_error(error: SwarmError) -> bool:
    """Return whether the error was caused by the leftovers of an earlier start."""
    return bool(_ABORTED_START_PATTERN.search(error.message)) and not _NO_RUNTIME_PATTERN.search(error.message)


def is_runtime_error(error: SwarmError) -> bool:
    """Return whether the error came from the OCI runtime. If so, containerd was able to start its shim."""
    return _RUNTIME_ERROR_PATTERN.search(error.message) is not None


def is_runtime_refusal(error: SwarmError) -> bool:
    """Return whether the OCI runtime has definitely not created a container, so that another runtime may try."""
    return is_runtime_error(error) and not error.retryable and not re.search(_ID_IN_USE, error.message)


def is_undeletable(error: SwarmError) -> bool:
    """Return whether a shim cannot delete its stopped container, because the container's runtime was uninstalled."""
    return _UNDELETABLE_PATTERN.search(error.message) is not None


def is_containers_fault(error: SwarmError) -> bool:
    """Return whether a command failed to start because of the container's files or limits, and not of its node."""
    if _IN_KERNEL_PATTERN.search(error.message):
        return False
    is_inside = is_runtime_error(error) and _IN_CONTAINER_PATTERN.search(error.message) is not None
    return is_inside or translate_start_error(error).code is Code.INVALID_ARGUMENT


def translate_start_error(error: SwarmError) -> SwarmError:
    """Rewrite a start error so that it names the cause. Retryable errors are returned unchanged."""
    if error.retryable:
        return error
    if is_aborted_start_error(error):
        return SwarmError(Code.UNAVAILABLE, BLOCKED_BY_ABORTED_START)
    if match := _NO_RUNTIME_PATTERN.search(error.message):
        message = f"on this node, containerd cannot find {match['name'] or match['path'] or SHIM}: as root, install it"
        return precondition(message, Reason.PROGRAM_FAULT)
    if _INVALID_NETNS in error.message:
        return SwarmError(
            Code.UNAVAILABLE, "cannot join the network of another container: that container is not running"
        )
    for pattern, (reason, message) in _MESSAGES_BY_PATTERN:
        match = re.search(pattern, error.message)
        if match is not None:
            return SwarmError(Code.INVALID_ARGUMENT, message.format_map(match.groupdict()), reason=reason)
    return SwarmError(error.code, f"the container cannot be started: {_strip_prefixes(error.message)}")


def _strip_prefixes(text: str) -> str:
    """Strip the prefixes that containerd, the shim and the runtime add to an error message."""
    while (shorter := _ERROR_PREFIX_PATTERN.sub("", text)) != text:
        text = shorter
    return text.removesuffix(": unknown")
