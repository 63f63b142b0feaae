"""The choice of a new node's default OCI runtime: crun if it runs a confined container here, and otherwise runc."""

from __future__ import annotations

import os
import platform
import re
import shutil
import tempfile
from pathlib import Path
from subprocess import STDOUT
from typing import Any, Final

import msgspec
import structlog

from swarmpy.daemon.node_file import read_node_file
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.host_programs import MIN_VERSIONS, is_supported
from swarmpy.model.cluster.node import CRUN, RUNC
from swarmpy.model.spec.service_spec import ContainerSpec, TaskSpec
from swarmpy.util.aio.processes import run_process
from swarmpy.util.files import write_atomic
from swarmpy.worker.containerd.instance import containerd_namespace
from swarmpy.worker.containerd.oci_runtimes import RUNTIME_RECORD
from swarmpy.worker.executor.container.features import detect_features
from swarmpy.worker.oci.capabilities import capabilities_from_mask
from swarmpy.worker.oci.inputs import BindMountSpec, OciSpecInputs
from swarmpy.worker.oci.spec import ROOTFS_PATH, build_spec
from swarmpy.worker.oci.users import User

TIMEOUT_S: Final = 10.0
_HOST_DIRECTORIES: Final = ("/usr", "/bin", "/lib", "/lib64")
"""The container has no image, so it runs the host's `cat`."""
_log: Final = structlog.get_logger()


class _NoImage:
    env, entrypoint, cmd, working_dir = (), None, None, ""


async def choose_default_runtime(state_dir: Path) -> None:
    """Record crun as the node's default runtime if it works. Call this only before the node's first container."""
    file = read_node_file(state_dir)
    if file.runtime or RUNC in file.runtimes:  # the administrator has chosen
        return
    try:
        program = shutil.which(file.runtimes.get(CRUN, CRUN))
        problem = await find_problem(program, state_dir) if program else "it is not installed"
        if not problem:
            write_atomic(state_dir / RUNTIME_RECORD, f"{CRUN}\n".encode())
    except (OSError, SwarmError) as error:
        problem = str(error) or f"it did not finish within {TIMEOUT_S:g} s"
    _log.info("default_runtime_chosen", runtime=RUNC if problem else CRUN, crun_problem=problem)


async def find_problem(program: str, state_dir: Path) -> str:
    """Check crun's version, run a container with the default confinement, and return what went wrong, if anything.

    Raises:
        OSError: the runtime cannot be started, or does not finish.
    """
    banner = (await run_process(program, "--version", timeout_s=TIMEOUT_S)).stdout.decode(errors="replace")
    version = re.match(r"crun version ([\d.]+)", banner)
    if version is None or not is_supported(CRUN, version[1]):
        return f"its version is not {MIN_VERSIONS[CRUN]} or later"
    name = f"{containerd_namespace(state_dir)}-probe"
    spec = _build_probe_spec(f"/{name}")
    with tempfile.TemporaryDirectory(dir=state_dir / "run") as directory:
        bundle = Path(directory)
        (bundle / ROOTFS_PATH).mkdir()
        (bundle / "config.json").write_bytes(msgspec.json.encode(spec))
        crun = (program, "--root", bundle / "state")
        options: dict[str, Any] = {"timeout_s": TIMEOUT_S, "stderr": STDOUT, "start_new_session": True}
        try:
            result = await run_process(*crun, "run", "--bundle", bundle, name, **options)
        except TimeoutError:
            await run_process(*crun, "delete", "--force", name, **options)
            raise
    output = result.stdout.decode(errors="replace").strip()
    return (output or f"it exited with status {result.returncode}") if result.returncode else check_status(output, spec)


def check_status(status: str, spec: dict[str, Any]) -> str:
    """Return how a container's `/proc/self/status` shows less confinement than its spec; empty if it does not."""
    fields = dict(re.findall(r"^(\w+):\s(\w+)$", status, re.MULTILINE))
    if "seccomp" in spec["linux"] and fields.get("Seccomp") != "2":
        return "it does not apply the seccomp profile"
    granted = capabilities_from_mask(int(fields.get("CapBnd", "0"), 16))
    return "" if granted == set(spec["process"]["capabilities"]["bounding"]) else "it does not limit capabilities"


def _build_probe_spec(cgroup: str) -> dict[str, Any]:
    directories = filter(os.path.isdir, _HOST_DIRECTORIES)
    mounts = tuple(BindMountSpec(path, path, read_only=True, may_have_submounts=True) for path in directories)
    inputs = OciSpecInputs(
        hostname="probe",
        user=User(),
        env={"PATH": "/usr/bin:/bin"},
        netns="",
        cgroup=cgroup,
        mounts=mounts,
        is_for_crun=True,
    )
    task = TaskSpec(container=ContainerSpec(command=("cat", "/proc/self/status")))
    return build_spec(task, _NoImage(), inputs, detect_features(platform.machine().replace("aarch64", "arm64")))
