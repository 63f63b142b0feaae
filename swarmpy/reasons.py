"""`Reason`, the machine-readable cause of an error, a task status or a pending task."""

from __future__ import annotations

import enum
from typing import Final


class Reason(enum.StrEnum):
    """A specific cause that code may branch on, so that messages can be reworded freely.

    The values are stored and sent over the network, so they must never be renamed. Structs and protobuf messages hold
    them as plain strings, because a newer node may send a value that this release does not know.
    """

    NONE = ""

    # Swarm membership
    SWARM_LOCKED = "swarm_locked"
    NOT_IN_SWARM = "not_in_swarm"
    ALREADY_IN_SWARM = "already_in_swarm"
    NOT_A_MANAGER = "not_a_manager"
    LAST_MANAGER = "last_manager"
    NODE_REMOVED = "node_removed"
    NODE_CLONED = "node_cloned"
    STATE_OUTDATED = "state_outdated"  # a node has seen newer state than the managers have

    # Other requests
    SUBNET_OVERLAP = "subnet_overlap"
    QUOTA_EXCEEDED = "quota_exceeded"
    FILE_NOT_FOUND = "file_not_found"
    NO_RUNNING_TASK = "no_running_task"
    PORT_CLOSED = "port_closed"
    COMMAND_FAILED = "command_failed"
    BACKUP_UNUSABLE = "backup_unusable"  # a server does not work with the restored data
    TARGET_DISCONNECTED = "target_disconnected"
    LOCK_NOT_DELETED = "lock_not_deleted"
    IMAGE_VANISHED = "image_vanished"

    # Starting and running a task or container
    IMAGE_NOT_FOUND = "image_not_found"  # the registry lacks the image, or hides it from this login
    COMMAND_NOT_FOUND = "command_not_found"
    INTERPRETER_NOT_FOUND = "interpreter_not_found"
    COMMAND_NOT_EXECUTABLE = "command_not_executable"
    EXEC_FORMAT = "exec_format"
    INVALID_COMMAND = "invalid_command"
    HELD_BY_OTHER_TASK = "held_by_other_task"
    DISK_HELD_BY_SERVICE = "disk_held_by_service"
    OUT_OF_MEMORY = "out_of_memory"
    OUT_OF_PROCESSES = "out_of_processes"
    UNHEALTHY = "unhealthy"
    NOT_HEALTHY_YET = "not_healthy_yet"  # the health check fails, and has not passed since the start
    CHECK_PROGRAM_MISSING = "check_program_missing"  # the task lacks a program that its health check needs
    LISTENS_ELSEWHERE = "listens_elsewhere"
    AWAITS_EXPOSED_PORT = "awaits_exposed_port"
    AWAITS_LISTENER = "awaits_listener"  # the task would be ready, but does not listen where it is expected to
    SMOKE_TEST_FAILED = "smoke_test_failed"
    DATA_MISSING = "data_missing"
    SIGNALLED = "signalled"
    TASK_LOST = "task_lost"  # the node has rebooted, or has lost track of the task's process
    PROGRAM_FAULT = "program_fault"  # a program of the node is missing or broken; also why a task has no node

    # Reasons for a version's verdict. A verdict may also use one of the task reasons above.
    EXITED_EARLY = "exited_early"
    KEEPS_FAILING = "keeps_failing"
    NOT_RESTARTED = "not_restarted"
    NOT_READY_IN_TIME = "not_ready_in_time"
    HALF_INITIALIZED = "half_initialized"
    SHARED_DATABASE = "shared_database"  # only in verdicts that 0.9.0 has stored
    HOOK_FAILED = "hook_failed"
    ANALYSIS_FAILED = "analysis_failed"
    CANARY_FAILED = "canary_failed"
    JOB_FAILED = "job_failed"
    NO_TASKS = "no_tasks"

    # Why a task has no node yet
    NO_NODE = "no_node"
    NODE_NOT_READY = "node_not_ready"
    NODE_OFF_MESH = "node_off_mesh"
    NODE_OUTDATED = "node_outdated"  # its release is too old for the swarm
    NODE_NOT_ACTIVE = "node_not_active"
    MISSING_CAPABILITY = "missing_capability"
    UNMET_CONSTRAINT = "unmet_constraint"
    UNSUPPORTED_PLATFORM = "unsupported_platform"
    INSUFFICIENT_RESOURCES = "insufficient_resources"
    HOST_PORT_IN_USE = "host_port_in_use"
    MAX_REPLICAS = "max_replicas"
    AFFINITY = "affinity"
    ANTI_AFFINITY = "anti_affinity"
    WAITING_FOR_OTHER_COPY = "waiting_for_other_copy"
    SWARM_IS_DRILL = "swarm_is_drill"
    WAITING_FOR_VOLUME = "waiting_for_volume"
    NO_FREE_ADDRESS = "no_free_address"
    ALLOCATION_FAILED = "allocation_failed"

    @classmethod
    def parse(cls, value: str) -> Reason:
        """Return the reason with this value, or NONE if this release does not know it."""
        try:
            return cls(value)
        except ValueError:
            return cls.NONE


COMMAND_REASONS: Final = frozenset(
    {
        Reason.COMMAND_NOT_FOUND,
        Reason.INTERPRETER_NOT_FOUND,
        Reason.COMMAND_NOT_EXECUTABLE,
        Reason.EXEC_FORMAT,
        Reason.INVALID_COMMAND,
    }
)
"""The start failures that are caused by the container's command."""

UNHEALTHY_PREFIX: Final = "unhealthy: "
"""Precedes the health check's output in a task's status. Statuses are stored, so it must not be reworded."""
