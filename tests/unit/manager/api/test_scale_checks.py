"""The limit on a service's replicas, and the dry run of scaling."""

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.scale_checks import check_replicas
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, Placement, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import ModeKind, MountType
from swarmpy.model.workload.service import Service
from tests.support.store import put, running_store
from tests.support.users import access_api, grant, in_stack

job = partial(ServiceMode, kind=ModeKind.REPLICATED_JOB, total_completions=100_000)


def web(mode, *constraints, mounts=()):
    task = TaskSpec(container=ContainerSpec(image="web:1", mounts=mounts), placement=Placement(constraints))
    return ServiceSpec(name="web", task=task, mode=mode)


async def add_two_nodes(store):
    for name in "ab":
        await put(store, NODES, Node(id=name, description=NodeDescription(hostname=name)))


@pytest.mark.parametrize(
    ("before", "spec", "fix"),
    [
        (None, web(ServiceMode(replicas=2000)), ""),
        (None, web(ServiceMode(replicas=2001)), "scale it to at most 2000"),
        (3, web(ServiceMode(replicas=1001), "node.hostname==a"), "scale it to at most 1000"),
        (5000, web(ServiceMode(replicas=5000)), ""),
        (None, web(job(max_concurrent=50)), ""),
        (None, web(job(max_concurrent=100_000)), "--max-concurrent to at most 2000"),
    ],
)
async def test_replicas_cannot_rise_above_what_the_nodes_can_run(before, spec, fix):
    service = before and Service("s1", web(ServiceMode(replicas=before)))
    async with running_store() as store:
        await add_two_nodes(store)
        if fix:
            with pytest.raises(SwarmError, match=fix):
                check_replicas(store.view(), service, spec)
        else:
            check_replicas(store.view(), service, spec)


async def test_an_operator_may_check_only_scaling_and_gets_the_admins_warnings():
    mount = Mount(type=MountType.VOLUME, source="shop_data", target="/data")
    async with access_api() as api:
        await add_two_nodes(api.store)
        created = await api.admin.services.create(in_stack("shop", web(ServiceMode(replicas=1), mounts=(mount,))))
        scaled = replace(created.service.spec, mode=ServiceMode(replicas=2))
        operator, other = await api.user(grant("operator", "shop")), await api.user(grant("operator", "bank"))
        expected, check = await api.admin.services.check(scaled), await operator.services.check(scaled)
        assert (check.refusals, check.warnings, check.notes) == ((), expected.warnings, expected.notes)
        assert "shop_data" in "".join((*check.warnings, *check.notes))

        for client, spec in ((operator, replace(scaled, labels={**scaled.labels, "a": "b"})), (other, scaled)):
            with pytest.raises(SwarmError) as denied:
                await client.services.check(spec)
            assert denied.value.code is Code.PERMISSION_DENIED
        with pytest.raises(SwarmError, match="scale it to at most"):
            await operator.services.scale("shop_web", 100_000)
