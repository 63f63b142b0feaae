"""Quotas of grants, on every call that can raise a stack's usage, and the commands that change grants."""

import asyncio
import io

import pytest
from msgspec.structs import replace

from swarmpy.cli.main import run
from swarmpy.cli.session import Session
from swarmpy.errors import Code
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model.access.sso import IssuerSpec
from swarmpy.model.access.users import Grant, Quota, Role
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.deploys.quota import parse_quota, quota_on
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import Placement, Resources, Schedule, ServiceMode
from swarmpy.model.states import ConcurrencyPolicy, ModeKind, NodeRole, UpdateState
from swarmpy.model.workload.service import UpdateStatus
from tests.support.api import expect_error
from tests.support.deployers import changed, service_spec
from tests.support.oidc import AUDIENCE, URL
from tests.support.store import put

GIB = 1 << 30
CPU_TARGET = AutoscalingPolicy(min_replicas=1, max_replicas=5, cpu_ratio=0.5)


@pytest.fixture(autouse=True)
async def workers(api):
    await put(
        api.store,
        NODES,
        *(Node(id=f"w{n}", spec=NodeSpec(role=NodeRole.WORKER, labels={"n": str(n)})) for n in range(5)),
    )


def limited(name="shop_web", replicas=1, memory_gib=1, **fields):
    limits = Resources(nano_cpus=10**9, memory_bytes=memory_gib * GIB)
    return service_spec(name, **{"limits": limits, "mode": ServiceMode(replicas=replicas), **fields})


async def user(api, quota, role=Role.DEPLOYER):
    return await api.user(Grant(role, ("shop", "blog"), quota=parse_quota([quota])))


async def refusal(call):
    error = await expect_error(call)
    assert error.code is Code.PERMISSION_DENIED, error.message
    return error.message


async def complete_updates(api):
    done = UpdateStatus(state=UpdateState.COMPLETED)
    await put(api.store, SERVICES, *(replace(one, update_status=done) for one in api.store.view().all(SERVICES)))


async def swarmpy(api, line):
    """Run a command as the admin, and return its exit status and its output."""
    out = io.StringIO()
    session = Session(out=out, err=out, environ={}, state_dir=api.state_dir)
    return await asyncio.to_thread(run, line.split(), session), out.getvalue().strip()


@pytest.mark.parametrize("quota", ["replicas=4", "cpus=4", "memory=4g"])
@pytest.mark.parametrize(
    "fields",
    [
        {"mode": ServiceMode(replicas=4)},
        {"autoscaling": CPU_TARGET},
        {"mode": ServiceMode(kind=ModeKind.GLOBAL)},
        {"mode": ServiceMode(kind=ModeKind.GLOBAL_JOB)},
        {"mode": ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=9, max_concurrent=4)},
        {"mode": ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=4)},
    ],
)
async def test_every_mode_counts_with_the_rest_of_its_stack(api, quota, fields):
    ci = await user(api, quota)
    await ci.services.create(limited("shop_db"))
    await ci.services.create(limited("blog_web", 4, stack="blog"))
    assert f"exceeds the quota {quota[:-1]}" in await refusal(ci.services.create(limited(**fields)))


async def test_global_services_count_matching_nodes_and_jobs_their_concurrency(api):
    ci = await user(api, "replicas=4")
    some = Placement(constraints=("node.labels.n<2",))
    await ci.services.create(limited(mode=ServiceMode(kind=ModeKind.GLOBAL), placement=some))
    job = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=100, max_concurrent=2)
    overlapping = replace(job, schedule=Schedule("* * * * *", concurrency=ConcurrencyPolicy.ALLOW))
    assert "runs that may overlap" in await refusal(ci.services.create(limited("shop_job", mode=overlapping)))
    await ci.services.create(limited("shop_job", mode=job))


async def test_an_operator_cannot_scale_or_roll_back_past_its_quota_but_can_always_scale_down(api):
    operator = await user(api, "replicas=4", Role.OPERATOR)
    await api.admin.services.create(limited(replicas=10))
    await operator.services.restart("shop_web")
    await operator.services.scale("shop_web", 8)
    await complete_updates(api)
    assert "would use replicas=9" in await refusal(operator.services.scale("shop_web", 9))
    await refusal(operator.services.autoscale("shop_web", replace(CPU_TARGET, max_replicas=9)))
    await api.admin.services.create(limited("shop_api", 1, memory_gib=8))
    lowered = await api.admin.services.modify("shop_api", lambda _: limited("shop_api", 1))
    await complete_updates(api)
    service = (await api.admin.services.get(lowered.service.id)).service
    careful = await user(api, "memory=10g", Role.OPERATOR)
    assert "exceeds the quota memory=10GiB" in await refusal(careful.services.rollback(service))
    assert "exceeds the quota" in await refusal(careful.services.rollback(service, to=1))


async def test_a_task_without_a_limit_does_not_pass(api):
    ci = await user(api, "memory=4g")
    assert "`--limit-memory`" in await refusal(ci.services.create(service_spec()))
    hook = RolloutPolicy(before_update=UpdateHook(("migrate",)))
    await refusal(ci.services.create(service_spec(mode=ServiceMode(replicas=0), release=hook)))
    await ci.services.create(limited())
    await refusal(ci.services.modify("shop_web", lambda spec: changed(spec, limits=Resources())))


async def test_an_admins_service_without_limits_can_only_shrink_until_it_gets_them(api):
    ci = await user(api, "memory=4g")
    await api.admin.services.create(service_spec(mode=ServiceMode(replicas=3)))
    await refusal(ci.services.scale("shop_web", 4))
    await ci.services.scale("shop_web", 2)
    await ci.services.restart("shop_web")
    await refusal(ci.services.modify("shop_web", lambda spec: changed(spec, image="web:2")))
    await ci.services.modify("shop_web", lambda spec: limited(replicas=2, image="web:2"))


async def test_the_replaced_spec_counts_until_its_update_has_ended(api):
    ci = await user(api, "memory=4g")
    await ci.services.create(limited(memory_gib=4))
    canary = RolloutPolicy(canary_tasks=1)
    await refusal(ci.services.modify("shop_web", lambda _: limited(replicas=4, release=canary)))
    await ci.services.modify("shop_web", lambda _: limited())
    await refusal(ci.services.create(limited("shop_db")))
    await complete_updates(api)
    await ci.services.create(limited("shop_db"))


async def test_scaling_during_an_update_counts_what_an_abort_would_restore(api):
    ci = await user(api, "memory=4g")
    await ci.services.create(limited(memory_gib=4))
    await ci.services.modify("shop_web", lambda _: limited())
    await refusal(ci.services.scale("shop_web", 4))


def test_a_grant_without_a_quota_does_not_lift_that_of_another():
    grants = (
        Grant(Role.DEPLOYER, ("shop",), quota=Quota(replicas=4, memory_bytes=GIB)),
        Grant(Role.OPERATOR, ("s*",), quota=Quota(replicas=9)),
        Grant(Role.OPERATOR, ("*",)),
    )
    assert (quota_on(grants, "shop"), quota_on(grants, "blog")) == (Quota(replicas=9, memory_bytes=GIB), Quota())


@pytest.mark.parametrize(
    ("create", "change"),
    [
        ("user create anna", "user grant anna --role deployer --stack shop"),
        ("token create ci", "token update ci"),
        ("sso grant people --group devs", "sso grant people --group devs --role deployer --stack shop"),
    ],
)
async def test_changing_a_grant_keeps_what_is_not_mentioned(api, create, change):
    await api.admin.sso.add(IssuerSpec("people", URL, AUDIENCE))
    await swarmpy(api, f"{create} --role deployer --stack shop --allow network=backend --quota replicas=4,cpus=.5")
    status, output = await swarmpy(api, f"{change} --allow port=8081 --quota memory=2g,cpus=none")
    assert status == 0
    assert output.endswith("deployer on shop (allow network=backend,port=8081) (quota replicas=4,memory=2GiB)")
    assert "Nothing changed" in (await swarmpy(api, f"{change} --allow port=8081"))[1]
    assert "(allow port=8081) (quota" in (await swarmpy(api, f"{change} --allow-rm network=backend"))[1]
    status, output = await swarmpy(api, f"{change} --allow-rm network=backend")
    assert (status, "there is no exception network=backend" in output) == (1, True)


async def test_a_changed_token_keeps_its_secret_and_only_admins_can_change_it(api):
    ci = await user(api, "replicas=1")
    await refusal(ci.services.create(limited(replicas=2)))
    token = (await ci.users.whoami()).token
    await refusal(ci.tokens.update(token, [Grant(Role.ADMIN)]))
    await swarmpy(api, f"token update {token.name} --quota replicas=2")
    await ci.services.create(limited(replicas=2))
    assert "(quota replicas=2)" in (await swarmpy(api, "token ls"))[1]
    assert (await expect_error(api.admin.tokens.update(token, token.grants))).code is Code.OUT_OF_SEQUENCE


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--role deployer --quota disk=1g", "unknown quota"),
        ("--role deployer --quota replicas=0", "write replicas=none"),
        ("--role deployer --quota replicas=-1", "whole number"),
        ("--role deployer --quota memory", "invalid amount of memory"),
        ("--role viewer --quota cpus=1", "takes no quota"),
    ],
)
async def test_a_bad_quota_is_refused(api, flags, message):
    status, output = await swarmpy(api, f"user create anna --stack shop {flags}")
    assert (status, message in output) == (1, True), output
