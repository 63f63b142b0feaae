"""Tests of the dry run that precedes a deployer's `stack deploy`, against the manager's real API."""

import io
import re
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.cli.session import Session
from swarmpy.compose.configs_secrets import load_data
from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.deploy.admission import review_stack
from swarmpy.deploy.state import list_stack_services
from swarmpy.errors import Code
from swarmpy.manager.store.tables import NODES
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.service_spec import FileReference
from tests.support.api import expect_error
from tests.support.deployers import in_stack, service_spec
from tests.support.store import put
from tests.support.users import access_api

FORBIDDEN = """\
x-logging: &logging
  driver: syslog
services:
  web:
    image: web
    ports:
      - 8080:80
      - 443:443
    volumes:
      - data:/data
      - type: bind
        source: ${SOURCE}
        target: /host
    networks: [proxy, lan]
    secrets: [key]
    logging: *logging
  agent:
    extends: {file: base.yaml, service: agent}
    network_mode: host
    configs: [conf]
    deploy:
      placement:
        constraints: [node.role == manager]
networks:
  proxy: {external: true}
  lan:
    ipam: {config: [{subnet: 10.99.0.0/24}]}
volumes:
  data: {name: bank_data}
secrets:
  key: {external: true, name: bank_key}
configs:
  conf: {name: bank_conf, content: a}
"""
REFUSAL = re.compile(r".*?:(\d+): (\S+): .* needs (?:the exception `--allow (.*)`|the (admin).*)")
AGENT = "services:\n  agent:\n    image: agent\n    network_mode: none\n    cap_add: [SYS_ADMIN]\n"


@pytest.fixture
async def swarm(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "base.yaml").write_text(AGENT)
    async with access_api() as harness:
        await put(harness.store, NODES, Node(id="worker"))
        yield harness


def converted(text):
    loaded = load(["-"], {"SOURCE": "/"}, stdin=lambda: io.TextIOWrapper(io.BytesIO(text.encode())))
    return convert(loaded.document, "shop", directory=loaded.directory, environ={}, found=loaded.found)


async def admit(swarm, text, *allow, role=Role.DEPLOYER):
    user = await swarm.user(Grant(role, ("shop",), allow))
    session, desired = Session(out=io.StringIO(), err=io.StringIO(), environ={}), converted(text)
    data, images = load_data(desired.data), SimpleNamespace(build=False, upload=True)
    request = SimpleNamespace(name="shop", desired=desired, data=data, whole=(), prune=False, images=images)
    review = await review_stack(session, user, request, desired, await list_stack_services(user, "shop"), {})
    review.raise_errors("shop")
    return review.stack


async def test_every_refused_key_is_reported_with_its_file_and_line(swarm):
    """The check sees the spec after interpolation, anchors and `extends` (portainer#2506, portainer#3231)."""
    await swarm.admin.networks.create(NetworkSpec(name="proxy"))
    error = await expect_error(admit(swarm, FORBIDDEN, "port=8080"))
    assert error.code is Code.PERMISSION_DENIED
    heading, *lines = error.message.splitlines()
    assert heading.startswith("token:t1 may not deploy stack shop")
    assert {REFUSAL.sub(r"\1 \2 \3\4", line) for line in lines} == {
        "2 services.web.logging.driver log-driver=syslog",
        "8 services.web.ports[1] port=443",
        "10 services.web.volumes[0] volume=bank_data",
        "11 services.web.volumes[1] bind=/",
        "14 services.web.networks[0] network=proxy",
        "15 services.web.secrets[0] secret=bank_key",
        "19 services.agent.network_mode privileged",
        "20 services.agent.configs[0] config=bank_conf",
        "23 services.agent.deploy.placement.constraints managers",
        "27 networks.lan.ipam.config subnets",
        "33 configs.conf.name admin",
        "5 services.agent.cap_add[0] cap=SYS_ADMIN",
    }
    assert any("base.yaml:5: " in line for line in lines)


async def test_an_unchanged_service_with_more_access_does_not_block_the_deploy(swarm):
    text = AGENT + "  web:\n    image: web\n"
    await swarm.admin.services.create(converted(text).services[0].spec)
    agent, web = (await admit(swarm, text)).services
    assert (agent.spec.task.placement.constraints, web.spec.task.placement.constraints) == ((), ("node.role==worker",))
    await admit(swarm, text.replace("image: agent", "image: agent\n    deploy: {replicas: 2}"))
    error = await expect_error(admit(swarm, text.replace("image: agent", "image: other")))
    assert "services.agent.cap_add[0]" in error.message


async def test_a_config_of_a_service_with_more_access_must_be_unchanged(swarm):
    await swarm.admin.configs.create(ConfigSpec(name="shop_conf", labels=in_stack("shop"), data=b"a"))
    await swarm.admin.services.create(service_spec(privileged=True, configs=(FileReference("shop_conf"),)))
    await admit(swarm, "configs:\n  conf: {content: a}\n")
    error = await expect_error(admit(swarm, "configs:\n  conf: {content: b}\n"))
    assert ":2: configs.conf: service shop_web uses it, and privileged mode needs" in error.message


async def test_the_dry_run_needs_the_deployer_role_and_reveals_no_hidden_service(swarm):
    error = await expect_error(admit(swarm, AGENT, role=Role.OPERATOR))
    assert "needs the deployer role" in error.message
    user, spec = await swarm.user(Grant(Role.DEPLOYER, ("shop",))), service_spec("bank_web")
    missing = await user.services.check(spec)
    await swarm.admin.services.create(replace(spec, labels=in_stack("bank")))
    assert await user.services.check(spec) == missing
    assert (await expect_error(user.services.check(service_spec("bank_web", "bank")))).code is Code.PERMISSION_DENIED


async def test_the_dry_run_knows_the_names_of_hidden_stacks(swarm):
    await swarm.admin.services.create(service_spec("shop_eu_db", "shop_eu"))
    error = await expect_error(admit(swarm, "services:\n  eu_web: {image: web}\n"))
    assert ":2: services.eu_web: the name shop_eu_web needs" in error.message
