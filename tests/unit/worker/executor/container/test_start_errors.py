"""Translation of runc and crun errors into readable messages."""

from __future__ import annotations

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.reasons import Reason
from swarmpy.worker.executor.container.start_errors import is_runtime_error, translate_start_error

LAYERS = (
    "cannot create the task of container one: failed to create shim task: OCI runtime create failed:"
    " runc create failed: unable to start container process: "
)


@pytest.mark.parametrize(
    ("said", "sentence"),
    [
        (
            'exec: "nope": executable file not found in $PATH: unknown',
            "command not found: 'nope' is not in the container's PATH",
        ),
        (
            'exec: "curl a:1/": stat curl a:1/: no such file or directory',
            "command not found: the image has no 'curl a:1/'",
        ),
        ('exec: "/no": stat /no: no such file or directory: unknown', "command not found: the image has no '/no'"),
        ('exec: "/etc": permission denied: unknown', "command '/etc' in the image is not executable"),
        ("exec /run.sh: no such file or directory", "its interpreter or loader is not in the image"),
        ("exec /bin/sh: exec format error", "for another platform than this node's"),
        (
            "executable file `nope` not found in $PATH: No such file or directory",
            "'nope' is not in the container's PATH",
        ),
        ("executable file `/no` not found in $PATH: No such file or directory", "the image has no '/no'"),
        ("executable file `./no` not found: No such file or directory", "the image has no './no'"),
        ("the path `/etc` is not a regular file: Operation not permitted", "'/etc' in the image is not executable"),
        ("open executable: Permission denied: unknown", "command in the image is not executable"),
        ("error mounting: oh no: unknown", "the container cannot be started: runc create failed: unable to start"),
    ],
)
def test_start_errors_name_their_cause(said: str, sentence: str) -> None:
    failure = translate_start_error(SwarmError(Code.INTERNAL, LAYERS + said))
    assert sentence in failure.message
    assert not failure.retryable
    assert "unknown" not in failure.message


def test_retryable_errors_are_unchanged() -> None:
    away = SwarmError(Code.UNAVAILABLE, "containerd does not answer")
    assert translate_start_error(away) is away


PLACE = "/s/io.containerd.runtime.v2.task/swarmpy-1/one"


@pytest.mark.parametrize(
    "said",
    [
        f"mkdir {PLACE}: file exists",
        f"mkdir {PLACE}/rootfs: no such file or directory",
        f"symlink /r/io.containerd.runtime.v2.task/swarmpy-1/one {PLACE}/work: no such file or directory",
        f"open {PLACE}/config.json: no such file or directory",
        f"start failed: rename {PLACE}/.address {PLACE}/address: no such file or directory",
        f"chdir {PLACE}: no such file or directory",
    ],
)
def test_rollback_of_an_earlier_start_is_retryable(said: str) -> None:
    """containerd takes the bundle away while the next start makes its own in the same place."""
    assert translate_start_error(SwarmError(Code.INTERNAL, f"failed to start shim: {said}: unknown")).retryable


def test_missing_container_file_is_not_retryable() -> None:
    lacking = f"error mounting: stat {PLACE}/rootfs/data: no such file or directory"
    assert not translate_start_error(SwarmError(Code.INTERNAL, lacking)).retryable


@pytest.mark.parametrize(
    ("text", "program"),
    [
        (
            f"OCI runtime create failed: unable to retrieve OCI runtime error (open {PLACE}/log.json: no such file or "
            'directory): exec: "runc": executable file not found in $PATH: unknown',
            "runc",
        ),
        ('OCI runtime exec failed: exec: "runc": executable file not found in $PATH: unknown', "runc"),
        ("OCI runtime exec failed: fork/exec /usr/bin/crun: no such file or directory: unknown", "/usr/bin/crun"),
        (
            'failed to start shim: failed to resolve runtime path: runtime "io.containerd.runc.v2" binary not '
            'installed "containerd-shim-runc-v2": file does not exist: unknown',
            "containerd-shim-runc-v2",
        ),
    ],
)
def test_a_missing_runtime_is_the_nodes_fault(text, program):
    failure = translate_start_error(SwarmError(Code.INTERNAL, text))
    assert failure.reason is Reason.PROGRAM_FAULT
    assert f"on this node, containerd cannot find {program}:" in failure.message


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"{LAYERS}open /proc/sys/net/ipv4/nonsense: no such file or directory: unknown", True),
        ("failed to start shim: start failed: unsupported shim version (3): not implemented", False),
        ("failed to start shim: failed to create TTRPC connection: unsupported protocol", False),
    ],
)
def test_an_error_from_the_runtime_shows_that_containerd_and_its_shim_fit_together(text, expected):
    assert is_runtime_error(SwarmError(Code.INTERNAL, text)) is expected
