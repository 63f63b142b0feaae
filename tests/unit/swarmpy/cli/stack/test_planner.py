"""The managers' plan of a whole stack: what only it can find, and what it must not reveal or change."""

import zlib

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code
from swarmpy.manager.api import servicer
from swarmpy.manager.api.plan.planner import check_stack
from swarmpy.model.deploys.deploy_run import DesiredService
from swarmpy.model.deploys.stack_plan import PlanRequest
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from tests.support.api import expect_error
from tests.support.deployers import service_spec
from tests.support.projects import write_files
from tests.support.users import grant
from tests.unit.swarmpy.cli.stack import test_bind_mounts
from tests.unit.swarmpy.cli.stack.test_bind_mounts import PLAN
from tests.unit.swarmpy.cli.stack.test_directories import prepare, run_on
from tests.unit.swarmpy.cli.stack.test_shared_data import SPREAD, claim, write

shop = test_bind_mounts.shop


async def test_a_refused_collapse_has_no_note_that_the_replicas_run_together(shop):
    await prepare(shop)
    write(shop, SPREAD % ("", "", ""))
    await shop.run()
    await run_on(shop, "shop_web", "ab")
    write(shop, SPREAD % ("'data:/data'", "", ""))
    out = await shop.run(status=1)
    assert "would move all its replicas to one" in out and "Note" not in out


async def test_replicas_in_a_group_get_one_note(shop):
    await prepare(shop)
    write(shop, SPREAD % ("'data:/data'", "", ""), "nginx: {image: nginx, volumes: ['data:/data:ro']}")
    assert (await shop.run()).count("run on one node") == 1


async def test_a_new_secret_that_a_route_cannot_use_is_refused_before_any_change(project):
    route = "{host: shop.test, port: 80, tls: 'off', basic_auth: users}"
    project.write("no hash", "users")
    project.write(
        f"services:\n  web: {{image: web, x-swarmpy: {{routes: [{route}]}}}}\nsecrets: {{users: {{file: users}}}}"
    )
    revision = project.api.store.revision
    error = (await project.deploy(status=1)).err
    assert "compose.yaml:2: services.web: secret shop_users cannot be used for basic auth" in error
    assert project.api.store.revision == revision


@pytest.mark.parametrize(("stacks", "is_revealed"), [(("shop",), False), (("shop", "bank"), True)])
async def test_a_plan_is_the_same_with_and_without_a_hidden_writer(shop, stacks, is_revealed):
    await prepare(shop)
    deployer = await shop.api.user(replace(grant("deployer", *stacks), allow=("volume=rows", "managers")))
    reader = service_spec("shop_web", mounts=(Mount(MountType.VOLUME, "rows", "/rows", read_only=True),))
    request = PlanRequest("shop", (DesiredService(reader),), image_volumes={"shop_web": ()})
    alone = await deployer.services.plan(request)
    assert not alone.findings
    writer = service_spec("bank_db", "bank", mounts=(Mount(MountType.VOLUME, "rows", "/rows"),))
    await shop.api.admin.services.create(writer)
    await claim(shop, "bank_db", "rows")
    assert (await deployer.services.plan(request) != alone) == is_revealed


async def test_managers_that_cannot_plan_get_no_deploy(shop, monkeypatch):
    async def ignore_the_plan(*_):
        return pb.CheckSpecResponse()

    monkeypatch.setattr(servicer, "check_stack", ignore_the_plan)
    await prepare(shop)
    write(shop, "web: {image: web}")
    assert "first run `swarmpy swarm upgrade`" in await shop.run(PLAN, status=1)


@pytest.mark.parametrize("data", [b"no zlib", zlib.compress(b"no plan")])
async def test_a_damaged_request_is_refused(data):
    assert (await expect_error(check_stack(None, None, data, 0.0))).code is Code.INVALID_ARGUMENT


async def test_a_plan_has_the_warnings_of_its_deploy(shop):
    await prepare(shop)
    text = "services: {web: {image: web, %s}}\nnetworks: {default: {%s}}"
    write_files(shop.root, {"compose.yaml": text % ("", "")})
    await shop.run()
    changed = text % ("x-swarmpy: {routes: [{host: shop.example.com, port: 80}]}", "attachable: true")
    write_files(shop.root, {"compose.yaml": changed})
    planned, deployed = (
        sorted(line for line in out.splitlines() if line.startswith("Warning"))
        for out in (await shop.run(PLAN, status=2), await shop.run())
    )
    assert planned == deployed
    assert "is left unchanged" in planned[0] and "ACME is off" in planned[1]


async def test_a_name_that_differs_only_in_case_is_refused_before_any_change(project):
    project.write("services: {web: {image: web}}")
    await project.deploy()
    project.write("services: {Web: {image: web}}")
    revision = project.api.store.revision
    assert "its name differs from shop_web only in case" in (await project.deploy("--prune shop", status=1)).err
    assert project.api.store.revision == revision


async def test_two_declarations_of_one_secret_must_be_equal(project):
    text = "services: {web: {image: web, secrets: [a, b]}}\nsecrets: {a: {name: key, file: a}, b: {name: key, file: b}}"
    project.write(text)
    project.write("one", "a")
    project.write("two", "b")
    revision = project.api.store.revision
    assert "has the name of secrets.a, but differs" in (await project.deploy(status=1)).err
    assert project.api.store.revision == revision
    project.write("one", "b")
    assert (await project.deploy()).out.count("Creating secret key") == 1


async def test_a_viewer_is_told_that_deploying_needs_the_deployer_role(project):
    viewer = await project.api.user(grant("viewer", "shop"))
    assert "needs the deployer role" in (await expect_error(viewer.services.plan(PlanRequest("shop")))).message
