"""The status of a service's before-update hook, and the name of the job that runs it."""

import enum
from typing import Final

from swarmpy.model.base import Model

_JOB_SUFFIX: Final = ".before-update"
"""Users cannot put a dot in a service's name, so only the managers create such jobs."""


class HookState(enum.IntEnum):
    """The state of one version's hook. It only moves forward."""

    PENDING = 0
    RUNNING = 1
    SUCCEEDED = 2
    FAILED = 3


class HookRun(Model, frozen=True):
    """The run of the before-update hook for version `spec_version` of a service. Times are Unix timestamps.

    `job_id` is the job that runs the hook. `task_id` is set when the run has ended. For a failure, `message` has the
    reason and `last_lines` the end of the command's output. After a success, `last_lines` has only the last line.
    """

    spec_version: int
    state: HookState = HookState.PENDING
    job_id: str = ""
    task_id: str = ""
    started_at: float = 0.0
    ended_at: float = 0.0
    timeout_s: float = 0.0
    message: str = ""
    last_lines: tuple[str, ...] = ()


def hook_job_name(service_name: str) -> str:
    return service_name + _JOB_SUFFIX


def is_hook_job(service_name: str) -> bool:
    return service_name.endswith(_JOB_SUFFIX)


def owner_name(service_name: str) -> str:
    """Return the name of the service that a hook's job belongs to. Other names are returned unchanged."""
    return service_name.removesuffix(_JOB_SUFFIX)
