"""Refusals and issues give advice that their reader can follow."""

import pytest

from swarmpy.manager.access.advice import issue_for
from swarmpy.manager.access.caller import LOCAL_ADMIN, Principal
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, EndpointSpec, PortSpec
from swarmpy.model.workload.service import Service
from tests.support.api import expect_error, web_spec
from tests.support.deployers import service_spec
from tests.support.users import grant


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("blog_password", f"add `--label {STACK_LABEL}=blog`"),
        ("pr-7_db_password", f"add `--label {STACK_LABEL}=pr-7`"),
        ("password", f"add `--label {STACK_LABEL}=blog`, and start the name with blog_"),
    ],
)
async def test_a_missing_stack_label_is_answered_with_the_option_and_not_a_wider_role(api, name, advice):
    ci = await api.user(grant("deployer", "blog", "pr-*"))
    for call in (
        ci.secrets.create(SecretSpec(name=name, data=b"x")),
        ci.configs.create(ConfigSpec(name=name, data=b"x")),
        ci.networks.create(NetworkSpec(name=name)),
        ci.services.create(web_spec(name)),
    ):
        assert (await expect_error(call)).message.endswith(f"{name} outside a stack: {advice}")


async def test_a_refusal_lists_every_missing_exception(api):
    ci = await api.user(grant("deployer", "shop"))
    ports = tuple(PortSpec(target=80, published=8000 + n) for n in range(9))
    error = await expect_error(ci.services.create(service_spec(endpoint=EndpointSpec(ports=ports))))
    assert error.message.endswith(f"`--allow {','.join(f'port={port.published}' for port in ports)}`")


@pytest.mark.parametrize(
    ("role", "stack", "fix"),
    [
        ("deployer", "shop", "do it"),
        ("operator", "shop", "do it (as an operator, ask a deployer to change the spec)"),
        ("viewer", "shop", "do it (as a viewer, ask an operator or a deployer for logs and changes)"),
        ("deployer", None, "this needs an admin: do it"),
    ],
)
def test_an_issues_fix_names_who_can_act(role, stack, fix):
    issue = ClusterIssue("key", "warning", "service", "id", "web", "is down", fix="do it")
    service = stack and Service(id="id", spec=service_spec(stack=stack))
    assert issue_for(Principal("anna", (grant(role, "*"),)), issue, service).fix == fix
    assert issue_for(LOCAL_ADMIN, issue, service) == issue
