"""Tests of the check that keeps a new field out of the store until every manager knows it."""

import pytest

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.forwarding import check_storable
from swarmpy.manager.store.tables import TABLES
from swarmpy.model import features
from swarmpy.model.deploys import required_levels
from swarmpy.model.spec.fields import fields_by_path
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.rpc.convert import to_proto
from tests.support.api import api, expect_error, set_feature_level

PLAIN = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="box")))
WITH_NEW_FIELD = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="box", tty=True)))
REFUSAL = (
    f"a manager of this cluster cannot store services with --tty yet (feature level {features.LAST_LEVEL}, "
    f"{features.LEVEL} is needed): upgrade all managers first"
)


@pytest.fixture
async def harness(monkeypatch):
    """Yield the API of a swarm at the last release's level, as if this release had introduced `--tty`."""
    rows = dict(fields_by_path())
    rows["task.container.tty"] = rows["task.container.tty"]._replace(level=features.LEVEL)
    monkeypatch.setattr(required_levels, "fields_by_path", lambda: rows)
    async with api() as harness:
        await set_feature_level(harness, features.LAST_LEVEL)
        yield harness


async def test_the_leader_stores_a_new_field_only_at_its_level(harness):
    error = await expect_error(harness.create(WITH_NEW_FIELD))
    assert (error.code, error.message) == (Code.FAILED_PRECONDITION, REFUSAL)
    service = await harness.create(PLAIN)
    assert (await expect_error(harness.update(service, WITH_NEW_FIELD))).message == REFUSAL
    await set_feature_level(harness, features.LEVEL)
    assert (await harness.update(service, WITH_NEW_FIELD)).spec == WITH_NEW_FIELD


async def test_a_follower_forwards_a_new_field_only_at_its_level(harness):
    request = pb.CreateServiceRequest(spec=to_proto(WITH_NEW_FIELD))
    with pytest.raises(SwarmError) as raised:
        check_storable(harness.store.view(), request)
    assert raised.value.message == REFUSAL
    check_storable(harness.store.view(), pb.CreateServiceRequest(spec=to_proto(PLAIN)))
    await set_feature_level(harness, features.LEVEL)
    check_storable(harness.store.view(), request)


async def test_the_last_releases_client_cannot_update_a_service_with_a_new_field(harness):
    await set_feature_level(harness, features.LEVEL)
    service = await harness.create(WITH_NEW_FIELD)
    fields = {"service_id": service.id, "version": service.version, "spec": to_proto(PLAIN)}
    request = pb.UpdateServiceRequest(request_id=harness.new_id(), client_level=features.LAST_LEVEL, **fields)
    assert "client is too old" in (await expect_error(harness.servicer.UpdateService(request, None))).message


def test_only_what_the_last_release_lacks_has_a_level():
    assert {row.level for row in (*TABLES, *fields_by_path().values())} <= {0, features.LEVEL}
