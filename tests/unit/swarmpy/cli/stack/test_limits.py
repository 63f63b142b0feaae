"""A stack that exceeds a limit is refused before any change, by the plan too."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.deploys.deploy_run import DesiredService
from swarmpy.model.deploys.stack_plan import PlanRequest
from swarmpy.model.networking.route import RouteSpec
from tests.support.deployers import service_spec
from tests.support.users import grant


def write(project, **services):
    project.write("data", "key")
    project.write(json.dumps({"services": services, "secrets": {"key": {"file": "key"}}}))


def routed(prefix, count, **options):
    routes = [{"host": f"{prefix}{number}.test", "port": 80, "tls": "off", **options} for number in range(count)]
    return {"image": "web", "secrets": ["key"], "x-swarmpy": {"routes": routes}}


async def refusal(project, flags=""):
    revision = project.api.store.revision
    planned = await project.run(f"stack plan --resolve-image never {flags} shop", status=1)
    assert (await project.deploy(f"{flags} shop", status=1)).err == planned.err
    assert project.api.store.revision == revision
    return planned.err


@pytest.mark.slow
async def test_too_many_services(project):
    write(project, **{f"s{number}": {"image": "web"} for number in range(501)})
    assert "501 services, and one deploy takes 500 at most" in await refusal(project)


@pytest.mark.slow
async def test_too_many_routes_together(project):
    write(project, a=routed("a", 505), b=routed("b", 505))
    assert "at service shop_b: a swarm can have at most 1000 routes" in await refusal(project)


async def test_too_many_compressed_routes_together(project):
    write(project, a=routed("a", 130, compress=True), b=routed("b", 130, compress=True))
    assert "at most 256 routes of a swarm can compress" in await refusal(project)


@pytest.mark.slow
async def test_the_routes_of_a_pruned_service_count_unless_they_move(project):
    write(project, a=routed("a", 600))
    await project.deploy()
    write(project, b=routed("b", 600))
    assert "at most 1000 routes" in await refusal(project, "--prune")
    write(project, b=routed("a", 600))
    await project.deploy("--prune shop")
    assert len(project.specs["shop_b"].routes) == 600


def routes(prefix, count):
    return tuple(RouteSpec(f"{prefix}{number}.test", 80) for number in range(count))


async def test_routes_that_a_deployer_cannot_see_count(project):
    await project.api.admin.services.create(replace(service_spec("bank_web"), routes=routes("a", 999)))
    deployer = await project.api.user(grant("deployer", "shop"))

    async def plan(count):
        spec = replace(service_spec("shop_web"), routes=routes("b", count))
        return await deployer.services.plan(PlanRequest("shop", (DesiredService(spec),)))

    await plan(1)
    with pytest.raises(SwarmError, match="at most 1000 routes"):
        await plan(2)
    with pytest.raises(SwarmError, match="may not deploy stack bank"):
        await deployer.services.plan(PlanRequest("bank"))


async def test_the_commit_checks_the_routes_too(project):
    specs = [replace(service_spec(f"shop_{name}"), routes=routes(name, 505)) for name in "ab"]
    with pytest.raises(SwarmError, match="at most 1000 routes"):
        await project.api.admin.deploys.run("shop", list(map(DesiredService, specs)), detach=True)
    assert not project.specs
