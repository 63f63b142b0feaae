"""The dry run of a restart or a rollback."""

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from tests.support.users import access_api, grant, in_stack


def web(number, **fields):
    task = TaskSpec(container=ContainerSpec(image=f"web:{number}", env=("PASSWORD=secret",)))
    return in_stack("shop", ServiceSpec(name="web", task=task, **fields))


async def deploy_twice(api):
    """Return a service whose second version has a route and a canary."""
    created = await api.admin.services.create(web(1), deploy_id="first")
    spec = web(2, routes=(RouteSpec("shop.test", 80, tls=TlsMode.OFF),), release=RolloutPolicy(canary_tasks=1))
    return (await api.admin.services.update(created.service, spec, deploy_id="second")).service


@pytest.mark.parametrize("role", ["admin", "deployer", "operator"])
@pytest.mark.parametrize(
    ("action", "to", "warning"),
    [
        ("restart", None, "has a canary"),
        ("rollback", None, "route shop.test was removed"),
        ("rollback", 1, "route shop.test was removed"),
        ("rollback-stack", None, "shop_web: route shop.test was removed"),
    ],
)
async def test_a_preview_changes_nothing_and_has_the_warnings_of_the_action(role, action, to, warning):
    async with access_api() as api:
        service = await deploy_twice(api)
        services = (api.admin if role == "admin" else await api.user(grant(role, "shop"))).services
        previewed = await services.preview(service.id, action, to=to)
        assert (await api.admin.services.get(service.id)).service == service
        assert warning in "\n".join(previewed)

        if action == "rollback-stack":
            returned = [note for step in await services.rollback_stack("shop") for note in step.notes]
        else:
            written = await (services.restart(service.id) if action == "restart" else services.rollback(service, to=to))
            returned = list(written.warnings)
        assert list(previewed) == returned


@pytest.mark.parametrize("action", ["restart", "rollback", "rollback-stack"])
async def test_a_preview_needs_the_operator_role_on_the_stack(action):
    async with access_api() as api:
        service = await deploy_twice(api)
        viewer = await api.user(grant("viewer", "shop"), grant("operator", "bank"))
        for client, code in (
            (viewer, Code.PERMISSION_DENIED),
            (await api.user(grant("operator", "bank")), Code.NOT_FOUND),
        ):
            with pytest.raises(SwarmError) as refused:
                await client.services.preview(service.id, action)
            assert refused.value.code is code
