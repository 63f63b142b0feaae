"""Tests of config and secret updates, their rollout to services, and rollback."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.payloads import SecretAndConfigDataProvider, read_plaintext
from swarmpy.manager.orchestrator.payloads import unused_payloads
from swarmpy.manager.store.tables import CONFIGS, PAYLOADS, SECRETS, SERVICE_HISTORY, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference, Schedule, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import ModeKind, TaskState, UpdateState
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import from_proto
from tests.support.api import ControlApiHarness, api, expect_error
from tests.support.store import put
from tests.unit.manager.api.test_payloads import add_config, add_secret, remove_config, seeing

LARGEST = 1000 * 1024


async def change_config(made: ControlApiHarness, data: bytes, name: str = "a", **options: Any) -> tuple[int, list[str]]:
    """Give a config other data; return the number of its version, and which services take it."""
    request = pb.UpdateConfigRequest(request_id=made.new_id(), ref=name, options=pb.DataUpdate(**options))
    request.spec.name, request.spec.data = name, data
    answer = await made.servicer.UpdateConfig(request, None)
    assert not answer.config.spec.data
    return from_proto(answer.config, Config).number, list(answer.service_ids)


def service_of(made: ControlApiHarness, name: str) -> Service:
    (service,) = made.store.view().find(SERVICES, "name", name)
    return service


def numbers(service: Service) -> list[int]:
    """Return which versions of its configs a service has."""
    return [int(one.payload.rpartition(".")[2]) for one in service.spec.task.container.configs]


async def test_new_version_updates_services_and_can_be_rolled_back() -> None:
    async with api() as made:
        config = await add_config(made, "a", b"x" * LARGEST)
        web = await made.create(seeing(FileReference(source="a")))
        other = await made.create(seeing(name="other"))
        assert await change_config(made, b"y" * LARGEST) == (2, [web.id])
        changed = service_of(made, "web")
        assert (numbers(changed), changed.spec_version, changed.previous_spec) == ([2], 2, web.spec)
        assert service_of(made, "other") == other
        back = await made.roll_back(changed)
        assert numbers(back) == [1]
        task = Task(id="t", service_id=web.id, spec_version=3, slot=1, node_id="n1", state=TaskState.ASSIGNED)
        await put(made.store, TASKS, task)
        assert SecretAndConfigDataProvider(made.store).get("n1", f"{config}.1") == b"x" * LARGEST
        assert await change_config(made, b"y" * LARGEST) == (2, []), "it holds that already"
        assert numbers(service_of(made, "web")) == [1], "who went back stays there"
        assert await change_config(made, b"y" * LARGEST, again=True) == (2, [web.id])
        assert numbers(service_of(made, "web")) == [2]


async def test_secret_update_compares_plaintext() -> None:
    async with api() as made:
        secret = await add_secret(made, "key", b"hunter2")
        container = ContainerSpec(image="web", secrets=(FileReference(source="key"),))
        await made.create(ServiceSpec(name="web", task=TaskSpec(container=container)))
        request = pb.UpdateSecretRequest(request_id="r1", ref="key")
        request.spec.name, request.spec.data = "key", b"hunter2"
        assert not (await made.servicer.UpdateSecret(request, None)).service_ids
        request.request_id, request.spec.data = "r2", b"hunter3"
        for _ in range(2):  # the answer to the first call was lost
            answer = await made.servicer.UpdateSecret(request, None)
            assert (answer.secret.number, len(answer.service_ids), answer.secret.spec.data) == (2, 1, b"")
        (service,) = made.store.view().all(SERVICES)
        assert service.spec_version == 2
        for number, task_id in ((1, "old"), (2, "new")):
            row = Task(
                id=task_id, service_id=service.id, spec_version=number, slot=1, node_id="n1", state=TaskState.RUNNING
            )
            await put(made.store, TASKS, row)
        payloads = SecretAndConfigDataProvider(made.store)
        assert [payloads.get("n1", f"{secret}.{number}") for number in (1, 2)] == [b"hunter2", b"hunter3"]
        assert b"hunter" not in b"".join(made.store.snapshot())


async def test_dry_run_reports_the_resulting_version() -> None:
    async with api() as made:
        await add_config(made, "a", b"x")
        revision = made.store.revision
        assert await change_config(made, b"x", dry_run=True) == (1, [])
        assert await change_config(made, b"y", dry_run=True) == (2, [])
        assert made.store.revision == revision


async def test_jobs_and_excluded_services_are_not_updated() -> None:
    async with api() as made:
        await add_config(made, "a", b"x")
        for name in ("job", "mine"):
            await made.create(seeing(FileReference(source="a"), name=name))
        job = service_of(made, "job")
        mode = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1)
        await put(made.store, SERVICES, msgspec.structs.replace(job, spec=msgspec.structs.replace(job.spec, mode=mode)))
        request = pb.UpdateConfigRequest(request_id="r", ref="a", options=pb.DataUpdate(excluded=["mine"]))
        request.spec.name, request.spec.data = "a", b"y"
        answer = await made.servicer.UpdateConfig(request, None)
        assert (list(answer.service_ids), numbers(service_of(made, "mine"))) == ([], [1])
        [warning] = answer.warnings
        assert warning.startswith("job job is not rerun and keeps its current config: ")
        job = service_of(made, "job")
        assert numbers(await made.update(job, job.spec)) == [2], "its next run has the new version"


async def test_a_scheduled_job_takes_a_new_version_without_running():
    async with api() as made:
        await add_config(made, "a", b"x")
        mode = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1, schedule=Schedule(cron="@daily"))
        job = await made.create(msgspec.structs.replace(seeing(FileReference(source="a")), mode=mode))
        assert await change_config(made, b"y") == (2, [job.id])
        changed = service_of(made, job.name)
        assert (numbers(changed), changed.runs, changed.timetable) == ([2], (), job.timetable)


async def test_labels_change_without_a_new_version() -> None:
    async with api() as made:
        await add_config(made, "a", b"x")
        request = pb.UpdateConfigRequest(request_id="r", ref="a")
        request.spec.name, request.spec.data, request.spec.labels["tier"] = "a", b"x", "web"
        answer = await made.servicer.UpdateConfig(request, None)
        assert not answer.service_ids
        (config,) = made.store.view().all(CONFIGS)
        assert (config.number, config.spec.labels) == (1, {"tier": "web"})
        request.request_id, request.version = "r2", 1
        error = await expect_error(made.servicer.UpdateConfig(request, None))
        assert error.code is Code.OUT_OF_SEQUENCE
        request.request_id, request.version, request.spec.name = "r3", 0, "b"
        error = await expect_error(made.servicer.UpdateConfig(request, None))
        assert error.message == "config a cannot be renamed to 'b': create a new config instead"


async def test_secret_labels_can_be_changed_without_its_data() -> None:
    async with api() as made:
        await add_secret(made, "key", b"hunter2")
        request = pb.UpdateSecretRequest(request_id="r", ref="key", options=pb.DataUpdate(labels_only=True))
        request.spec.name, request.spec.labels["tier"] = "key", "web"
        await made.servicer.UpdateSecret(request, None)
        (secret,) = made.store.view().all(SECRETS)
        assert (secret.number, secret.spec.labels) == (1, {"tier": "web"})
        assert read_plaintext(made.store.view(), secret) == b"hunter2"
        request.request_id, request.spec.data, request.spec.labels["tier"] = "r2", b"hunter2", "db"
        await made.servicer.UpdateSecret(request, None)
        request.request_id, request.spec.data, request.spec.labels["tier"] = "r3", b"hunter3", "all"
        error = await expect_error(made.servicer.UpdateSecret(request, None))
        assert error.message == "only updates to Labels are allowed: the data of secret key differs"
        assert [secret.spec.labels for secret in made.store.view().all(SECRETS)] == [{"tier": "db"}]


async def test_unused_payloads_are_found() -> None:
    async with api() as made:
        config = await add_config(made, "a", b"1")
        web = await made.create(seeing(FileReference(source="a")))
        for data in (b"2", b"3", b"4"):
            await change_config(made, data)
            (service,) = made.store.view().all(SERVICES)
            status = UpdateStatus(state=UpdateState.COMPLETED)
            await put(made.store, SERVICES, msgspec.structs.replace(service, update_status=status))
        view = made.store.view()
        assert {row.id for row in view.all(PAYLOADS)} == {f"{config}.{number}" for number in (1, 2, 3)}
        assert unused_payloads(view) == [], "tasks of each version of the service may still run"
        for number in (1, 2):
            await made.store.update(lambda tx, number=number: tx.delete(SERVICE_VERSIONS, f"{web.id}.{number}"))  # type: ignore[misc]  # a default binds it
        assert unused_payloads(made.store.view()) == [], "the history has each version"
        await made.store.update_each((1, 2, 3), lambda tx, number: tx.delete(SERVICE_HISTORY, f"{web.id}.{number}"))
        assert unused_payloads(made.store.view()) == [f"{config}.1", f"{config}.2"], "the third may be gone back to"
        await made.remove("web")
        await remove_config(made, "a")
        assert len(unused_payloads(made.store.view())) == 3
        with pytest.raises(SwarmError):
            SecretAndConfigDataProvider(made.store).get("n1", f"{config}.4")
