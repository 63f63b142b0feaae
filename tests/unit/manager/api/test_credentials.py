"""Tests of registry credentials, which are stored with each service version and never returned."""

from __future__ import annotations

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.workload.service import RegistryAuth, Service
from swarmpy.model.workload.task import Task
from tests.support.api import api, expect_error, web_spec
from tests.support.store import put

ANNA = RegistryAuth(registry="hub.example:5000", username="anna", password="secret")
RENEWED = RegistryAuth(registry="hub.example:5000", username="anna", password="new secret")
BOB = RegistryAuth(registry="other.example", username="bob", password="word")


def shop(image: str = "hub.example:5000/shop:1") -> ServiceSpec:
    return ServiceSpec(name="shop", task=TaskSpec(container=ContainerSpec(image=image)))


def kept(store: Store, service: Service) -> RegistryAuth | None:
    """Return what the service's present version has."""
    version = store.view().get(SERVICE_VERSIONS, f"{service.id}.{service.spec_version}")
    assert version is not None
    return version.pull_auth


async def test_credentials_are_stored_and_inherited_by_updates() -> None:
    async with api() as a:
        service = await a.create(shop(), auth=ANNA)
        assert kept(a.store, service) == ANNA
        service = await a.update(service, shop("hub.example:5000/shop:2"))
        assert (service.spec_version, kept(a.store, service)) == (2, ANNA)
        service = await a.roll_back(service)
        assert (service.spec_version, kept(a.store, service)) == (3, ANNA)


async def test_credentials_apply_to_one_registry() -> None:
    async with api() as a:
        service = await a.create(shop(), auth=ANNA)
        service = await a.update(service, shop("other.example/shop:1"))
        assert kept(a.store, service) is None
        service = await a.update(service, shop("other.example/shop:2"), auth=BOB)
        assert kept(a.store, service) == BOB
        service = await a.update(service, shop("hub.example:5000/shop:3"))
        assert kept(a.store, service) == ANNA


async def test_changing_only_credentials_creates_no_version() -> None:
    async with api() as a:
        service = await a.create(shop(), auth=ANNA)
        service = await a.update(service, shop(), auth=RENEWED)
        assert (service.spec_version, kept(a.store, service)) == (1, RENEWED)
        service = await a.update(service, shop())
        assert (service.spec_version, kept(a.store, service)) == (1, RENEWED)


async def test_new_credentials_apply_to_all_versions_in_that_registry() -> None:
    """An update that fails goes back to the version before, whose tasks pull as well."""
    async with api() as a:
        service = await a.create(shop())
        service = await a.update(service, shop("other.example/shop:2"), auth=BOB)
        service = await a.update(service, shop("hub.example:5000/shop:3"), auth=ANNA)
        service = await a.update(service, shop("hub.example:5000/shop:4"), auth=RENEWED)
        versions = sorted(a.store.view().all(SERVICE_VERSIONS), key=lambda version: version.number)
        assert [version.pull_auth for version in versions] == [RENEWED, BOB, RENEWED, RENEWED]


async def test_responses_omit_credentials() -> None:
    async with api() as a:
        service = await a.create(shop(), auth=ANNA)
        await put(a.store, TASKS, Task(id="t1", service_id=service.id, spec_version=1, slot=1))
        answer = await a.servicer.GetTask(pb.GetTaskRequest(ref="t1"), None)
        assert answer.service_version.id == f"{service.id}.1"
        assert b"secret" not in answer.SerializeToString()
        listed = await a.servicer.ListServices(pb.ListServicesRequest(), None)
        assert b"secret" not in listed.SerializeToString()


async def test_invalid_credentials_and_images_are_rejected() -> None:
    async with api() as a:
        error = await expect_error(a.create(shop(), auth=BOB))
        assert error.message == (
            "the image of service shop is in hub.example:5000, but the credentials are for other.example"
        )
        error = await expect_error(a.create(shop("hub.example:5000/Shop")))
        assert (error.code, "repository name must be lowercase" in error.message) == (Code.INVALID_ARGUMENT, True)
        error = await expect_error(a.create(web_spec(), auth=ANNA))
        assert (error.code, "service web has no image" in error.message) == (Code.INVALID_ARGUMENT, True)
        assert not list(a.store.view().all(SERVICE_VERSIONS))
