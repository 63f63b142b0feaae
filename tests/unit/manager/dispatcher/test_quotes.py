"""A stored status never has the environment values or secrets of its service."""

from __future__ import annotations

import os

import pytest

from swarmpy.errors import precondition
from swarmpy.manager.api.payloads import encrypt_if_secret, seal
from swarmpy.manager.dispatcher.statuses import TaskStatusBatch, TaskStatusReport, TaskStatusWriter
from swarmpy.manager.policy.quotes import masked_message
from swarmpy.manager.store.tables import CLUSTERS, PAYLOADS, SECRETS, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.payloads import Payload
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference, ServiceSpec, TaskSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import LocalRestarts, Task, TaskStatus
from swarmpy.reasons import Reason
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import running_store

FAILED = {"state": TaskState.FAILED, "exit_code": 1}


async def stored(status, *, payload="key.2"):
    """Return the task after its worker has reported `status`. `payload` is the version of the secret that it uses."""
    container = ContainerSpec(
        env=("PW=topsecret", "N=1", "KIND=memory"), secrets=(FileReference("key", payload=payload),)
    )

    def set_up(tx):
        secret = Secret(id="key", spec=SecretSpec(name="key", data=b"new-key\n"), number=2)
        tx.create(SECRETS, encrypt_if_secret(tx, secret, os.urandom))
        tx.create(PAYLOADS, Payload("key.1", seal(get_cluster(tx).data_key, "key.1", b"old-key", os.urandom)))
        tx.create(SERVICE_VERSIONS, ServiceVersion("s.1", "s", 1, "web", TaskSpec(container=container)))
        tx.create(TASKS, Task(id="t", service_id="s", spec_version=1, slot=1, node_id="n", state=TaskState.STARTING))

    async with running_store() as store:
        await store.update(lambda tx: tx.create(CLUSTERS, Cluster(id="c", feature_level=features.LEVEL)))
        await store.update(set_up)
        writer = TaskStatusWriter(store, FakeClock())
        async with run_control_loops(writer):
            await writer.put(TaskStatusBatch("n", (TaskStatusReport("t", status),), lambda: None))
            await settle()
        return store.view().get(TASKS, "t")


@pytest.mark.parametrize(
    ("payload", "output"),
    [("key.2", "<hidden>, <hidden> or old-key"), ("key.1", "<hidden>, new-key or <hidden>"), ("gone.1", "<hidden>")],
)
async def test_a_quoted_line_has_no_environment_value_or_secret(payload, output):
    status = TaskStatus(**FAILED, error="exited with code 1: topsecret, new-key or old-key")
    assert (await stored(status, payload=payload)).error == f"exited with code 1: {output}"


async def test_the_output_of_a_check_is_masked_and_a_nodes_own_message_is_not():
    checked = await stored(TaskStatus(state=TaskState.RUNNING, not_ready_reason="unhealthy: -p topsecret"))
    assert checked.not_ready_reason == "unhealthy: -p <hidden>"
    killed = TaskStatus(**FAILED, error="out of memory: killed at limit 1 GiB", reason=Reason.OUT_OF_MEMORY)
    assert (await stored(killed)).error == killed.error


@pytest.mark.parametrize("reason", [Reason.NOT_HEALTHY_YET, Reason.UNHEALTHY])
async def test_the_check_of_a_starting_task_and_its_previous_run_are_masked(reason):
    history = LocalRestarts(count=1, error="unhealthy: topsecret", reason=Reason.UNHEALTHY)
    status = TaskStatus(TaskState.STARTING, not_ready_reason="-p topsecret", reason=reason, local_restarts=history)
    task = await stored(status)
    assert (task.not_ready_reason, task.local_restarts.error) == ("-p <hidden>", "unhealthy: <hidden>")


@pytest.mark.parametrize("reason", [Reason.COMMAND_NOT_FOUND, Reason.COMMAND_NOT_EXECUTABLE])
async def test_a_command_line_that_was_taken_for_a_programs_name_is_masked(reason):
    error = "command not found: 'memory --requirepass %s' is not in the container's PATH"
    task = await stored(TaskStatus(TaskState.FAILED, error=error % "hunter22", reason=reason))
    assert task.error == error % "<hidden>"


async def test_the_passwords_in_the_backup_commands_are_masked():
    policy = BackupPolicy(dump_command=("dump", "--password", "hunter22"), restore_command=("mysql", "-pswordfish"))

    def set_up(tx):
        tx.create(SERVICES, Service(id="s", spec=ServiceSpec(name="web", backup=policy)))
        tx.create(SERVICE_VERSIONS, ServiceVersion("s.1", "s", 1, "web", TaskSpec()))
        tx.create(TASKS, Task(id="t", service_id="s", spec_version=1, slot=1))

    async with running_store() as store:
        await store.update(set_up)
        error = precondition("the dump command exited with code 2: bad hunter22 swordfish", Reason.COMMAND_FAILED)
        assert masked_message(store.view(), "t", error).endswith("code 2: bad <hidden> <hidden>")
