"""Tests of config and secret payloads: version pinning, access by nodes, and removal while in use."""

from __future__ import annotations

import msgspec
import pytest
from google.protobuf.message import Message

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.payloads import SecretAndConfigDataProvider
from swarmpy.manager.store.tables import CLUSTERS, CONFIGS, NETWORKS, SERVICE_VERSIONS, TASKS
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference, NetworkAttachment, ServiceSpec, TaskSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task
from tests.support.api import ControlApiHarness, api, expect_error
from tests.support.store import put


async def add_config(made: ControlApiHarness, name: str, data: bytes = b"listen 80") -> str:
    request = pb.CreateConfigRequest(request_id=f"create {name}")
    request.spec.name, request.spec.data = name, data
    return (await made.servicer.CreateConfig(request, None)).config.id


async def remove_config(made: ControlApiHarness, name: str, request_id: str = "rm") -> str:
    return (await made.servicer.RemoveConfig(pb.RemoveConfigRequest(request_id=request_id, ref=name), None)).config_id


def seeing(*configs: FileReference, name: str = "web") -> ServiceSpec:
    return ServiceSpec(name=name, task=TaskSpec(container=ContainerSpec(image="web", configs=configs)))


async def test_reference_is_pinned_to_a_version() -> None:
    async with api() as made:
        config = await add_config(made, "Site.conf")
        for number, ref in enumerate(("site.CONF", config, config[:8])):
            service = await made.create(seeing(FileReference(source=ref), name=f"web{number}"))
            [stored] = service.spec.task.container.configs
            assert (stored.source, stored.payload) == ("Site.conf", f"{config}.1")
            version = made.store.view().get(SERVICE_VERSIONS, f"{service.id}.1")
            assert version is not None
            assert version.task.container.configs == (stored,)
            again = await made.update(service, service.spec)
            assert again.spec_version == 1, "nothing has changed"


async def test_short_missing_name_does_not_match_an_id_prefix() -> None:
    async with api() as made:
        await put(made.store, CONFIGS, Config(id="pw4t9zq1c7x0", spec=ConfigSpec(name="other")))
        await put(made.store, NETWORKS, Network(id="db4t9zq1c7x0", spec=NetworkSpec(name="other")))
        error = await expect_error(made.create(seeing(FileReference(source="pw"))))
        assert (error.code, error.message) == (Code.NOT_FOUND, "no such config: pw")
        joining = msgspec.structs.replace(seeing().task, networks=(NetworkAttachment(target="db"),))
        error = await expect_error(made.create(msgspec.structs.replace(seeing(), task=joining)))
        assert (error.code, error.message) == (Code.NOT_FOUND, "no such network: db")


async def test_missing_config_or_version_is_rejected() -> None:
    async with api() as made:
        error = await expect_error(made.create(seeing(FileReference(source="nothing"))))
        assert (error.code, error.message) == (Code.NOT_FOUND, "no such config: nothing")
        await add_config(made, "a")
        error = await expect_error(made.create(seeing(FileReference(source="a", payload="other.1"))))
        assert error.code is Code.FAILED_PRECONDITION
        assert error.message.startswith("the requested version of config a was removed: ")


async def test_config_in_use_cannot_be_removed() -> None:
    async with api() as made:
        config = await add_config(made, "a")
        first = await made.create(seeing(FileReference(source="a")))
        await made.create(seeing(FileReference(source="a"), name="api"))
        error = await expect_error(remove_config(made, "a"))
        assert (error.code, error.message) == (
            Code.FAILED_PRECONDITION,
            "config a is in use by services api, web: remove each such service, or detach the config with "
            "`swarmpy service update --config-rm a`",
        )
        await made.remove("api")
        without = await made.update(first, seeing())
        assert await remove_config(made, "a", "rm2") == config
        assert (await expect_error(made.roll_back(without))).message == "no such config: a"


async def test_payload_is_served_only_to_nodes_that_need_it() -> None:
    async with api() as made:
        config = await add_config(made, "a", b"\x00data")
        service = await made.create(seeing(FileReference(source="a")))
        await made.create(seeing(name="other"))
        payloads, payload = SecretAndConfigDataProvider(made.store), f"{config}.1"
        task = Task(id="t", service_id=service.id, spec_version=1, slot=1, node_id="n1", state=TaskState.ASSIGNED)
        await put(made.store, TASKS, task)
        assert payloads.get("n1", payload) == b"\x00data"
        for node_id, wanted in (("n2", payload), ("n1", f"{config}.2"), ("n1", config), ("n1", "")):
            with pytest.raises(SwarmError) as caught:
                payloads.get(node_id, wanted)
            assert caught.value.code is Code.NOT_FOUND
        await put(made.store, TASKS, msgspec.structs.replace(task, state=TaskState.FAILED))
        with pytest.raises(SwarmError):
            payloads.get("n1", payload)


async def add_secret(made: ControlApiHarness, name: str, data: bytes) -> str:
    request = pb.CreateSecretRequest(request_id=f"create {name}")
    request.spec.name, request.spec.data = name, data
    secret = (await made.servicer.CreateSecret(request, None)).secret
    assert not secret.spec.data
    return secret.id


async def test_secret_data_appears_in_no_response_or_row() -> None:
    async with api() as made:
        seen: list[Message] = []
        watch = aiter(made.servicer.Watch(pb.WatchRequest(kinds=[pb.OBJECT_KIND_SECRET]), None))
        await anext(watch)
        secret = await add_secret(made, "key", b"hunter2")
        seen.append(await anext(watch))
        seen.append(await made.servicer.GetSecret(pb.GetSecretRequest(ref="key"), None))
        seen.append(await made.servicer.ListSecrets(pb.ListSecretsRequest(), None))
        assert all(secret.encode() in answer.SerializeToString() for answer in seen)
        assert not any(b"hunter2" in answer.SerializeToString() for answer in seen)
        assert b"hunter2" not in b"".join(made.store.snapshot())
        assert "hunter2" not in repr(SecretSpec(name="key", data=b"hunter2"))
        (cluster,) = made.store.view().all(CLUSTERS)
        answer = await made.servicer.GetCluster(pb.GetClusterRequest(), None)
        assert cluster.data_key
        assert not answer.cluster.data_key


async def test_secret_is_served_only_to_nodes_that_need_it() -> None:
    async with api() as made:
        secrets = {name: await add_secret(made, name, name.encode()) for name in ("one", "two")}
        container = ContainerSpec(image="web", secrets=(FileReference(source="one"), FileReference(source="two")))
        service = await made.create(ServiceSpec(name="web", task=TaskSpec(container=container)))
        await put(
            made.store,
            TASKS,
            Task(id="t", service_id=service.id, spec_version=1, slot=1, node_id="n1", state=TaskState.ASSIGNED),
        )
        payloads = SecretAndConfigDataProvider(made.store)
        for name, secret in secrets.items():
            assert payloads.get("n1", f"{secret}.1") == name.encode()
            with pytest.raises(SwarmError):
                payloads.get("n2", f"{secret}.1")
        error = await expect_error(made.servicer.RemoveSecret(pb.RemoveSecretRequest(request_id="r", ref="one"), None))
        assert error.message == (
            "secret one is in use by service web: remove each such service, or detach the secret with "
            "`swarmpy service update --secret-rm one`"
        )


async def test_oversized_secret_is_rejected_with_its_size() -> None:
    async with api() as made:
        error = await expect_error(add_secret(made, "key", bytes(512_001)))
        assert error.message == "data: has 512001 bytes: the maximum is 512000 (500 KiB)"
