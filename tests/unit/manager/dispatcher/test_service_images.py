"""The leader reports which of a worker's images services still refer to."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from swarmpy.api.v1.service_images_pb2 import ExpiredImages, ImagesInUseRequest
from swarmpy.errors import SwarmError
from swarmpy.manager.dispatcher.service_images import ServiceImagesServicer
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, SWARM_IMAGES
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.spec.swarm_image import SwarmImage
from swarmpy.model.workload.service import Service, ServiceVersion
from tests.support.store import FakeProposer, running_store

DIGEST = "sha256:" + "a" * 64


def spec(name, image):
    return ServiceSpec(name=name, task=TaskSpec(container=ContainerSpec(image=image)))


def fill(tx):
    tx.create(SERVICES, Service(id="a", spec=spec("a", f"web:3@{DIGEST}"), previous_spec=spec("a", "web:2")))
    tx.create(SERVICES, Service(id="b", spec=spec("b", "docker.io/library/job")))
    tx.create(SERVICES, Service(id="c", spec=spec("c", "")))
    old = ServiceVersion(id="a.1", service_id="a", number=1, name="a", task=spec("a", "web:1").task)
    tx.create(SERVICE_VERSIONS, old)


async def test_current_previous_and_stored_versions_are_in_use():
    used = [f"web@{DIGEST}", "web:2", "web:1", "job:latest"]
    async with running_store(FakeProposer()) as store:
        await store.update(fill)
        servicer = ServiceImagesServicer(store, lambda: {"n1"}, lambda node_id: SimpleNamespace(node_id=node_id))
        request = ImagesInUseRequest(names=[*used, "web:3", "other:1"])
        assert (await servicer.InUse(request, "n1")).names == used
        with pytest.raises(SwarmError, match="no session"):
            await servicer.InUse(request, "n2")


async def test_swarm_images_without_a_row_have_expired():
    kept, gone = (f"swarmpy.internal/shop/{name}@{DIGEST}" for name in ("kept", "gone"))
    async with running_store(FakeProposer()) as store:
        await store.update(lambda tx: tx.create(SWARM_IMAGES, SwarmImage(id=kept)))
        servicer = ServiceImagesServicer(store, lambda: {"n1"}, lambda node_id: SimpleNamespace(node_id=node_id))
        assert (await servicer.Expired(ExpiredImages(names=[kept, gone]), "n1")).names == [gone]
        with pytest.raises(SwarmError, match="no session"):
            await servicer.Expired(ExpiredImages(names=[gone]), "n2")
