"""The user port of three real managers: the CLI with a token, Docker's CLI with a bundle, and failover."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import signal
import socket

import grpc
import pytest
import pytest_asyncio

from scripts.cluster import Cluster, command_line, until
from swarmpy.client import Client
from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.deploys.stack_plan import PlanRequest
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.states import NodeRole
from swarmpy.rpc.status import to_error
from swarmpy.rpc.user_port import MAX_USER_REQUEST_BYTES
from swarmpy.security import identity
from swarmpy.security.names import role_name
from swarmpy.util.addresses import CONTROL_PORT, USER_PORT
from tests.support.docker_cli import Docker
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.registries import ScriptedRegistry
from tests.support.swarm import process_spec

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

PROCESS_STACK = """
x-swarmpy: {runtime: process}
services:
  web:
    command: sleep SECONDS
    deploy: {update_config: {monitor: 100ms}}
"""
QUOTA_STACK = """
x-swarmpy: {runtime: process}
services:
  a: {command: sleep 1000, deploy: {resources: {limits: {memory: 1g}}}}
  b: {command: sleep 1000, secrets: [small_key]}
secrets:
  small_key: {external: true}
"""
# These nodes run no containers, so the tasks stay pending and no image is pulled.
DOCKER_STACK = """
version: "3.8"
services:
  web: {image: "127.0.0.1:1/web:1", secrets: [key], environment: {MODE: private}}
secrets:
  key: {file: compose.yaml}
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster():
    async with Cluster(managers=3, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        assert not any(USER_PORT in node.listening_ports() for node in cluster.nodes)
        await cluster.manager.cli("swarm", "update", "--user-port", str(USER_PORT))
        await cluster.client.services.create(process_spec("other", "sleep", "1000"))
        yield cluster


async def remote(environ, line, *, status=0):
    """Run a command as on a machine without a node."""
    done = await command_line.run(shlex.split(line), {"PATH": os.environ["PATH"], **environ})
    assert done.status == status, done.err
    return done


async def admin_token(cluster, name):
    return (await cluster.client.tokens.create(name, grants=[Grant(Role.ADMIN)])).text


async def bundle(cluster, directory, *grant):
    await cluster.manager.cli("user", "create", *grant, directory.name)
    printed = await cluster.manager.cli("user", "bundle", "--output", str(directory), directory.name)
    environ = dict(word.split("=", 1) for word in shlex.split(printed.out)[1:])
    return Docker(cluster.manager, here=directory.parent, environ=environ)


@pytest.mark.needs("docker")
async def test_dockers_cli_deploys_with_a_bundle_and_gets_only_its_role(cluster, tmp_path):
    docker = await bundle(cluster, tmp_path / "anna", "--role", "deployer", "--stack", "blog")
    assert (tmp_path / "anna" / "key.pem").stat().st_mode & 0o777 == 0o600
    (tmp_path / "compose.yaml").write_text(DOCKER_STACK)
    done = await docker("stack deploy -c compose.yaml blog")
    assert done.status == 0, done.err
    assert (await docker("service ls --format {{.Name}}")).out == "blog_web\n"
    assert "private" in (await docker("service inspect blog_web")).out
    assert "anna may not" in (await docker("swarm update --task-history-limit 1")).err
    assert "bind" in (await docker("service update -d --mount-add type=bind,src=/,dst=/host blog_web")).err
    assert "not served on the user port" in (await docker("ps")).err
    await cluster.manager.cli("network", "create", "backend")
    for name in ("backend", "missing"):
        assert f"`--allow network={name}`" in (await docker(f"service update -d --network-add {name} blog_web")).err
    await cluster.manager.cli("user", "grant", "--role", "deployer", "--stack", "blog", "--quota", "replicas=2", "anna")
    assert "exceeds the quota replicas=2" in (await docker("service scale -d blog_web=3")).err
    async with ScriptedRegistry("basic") as registry:
        node_file = cluster.manager.state_dir / "node.toml"
        with node_file.open("a") as file:
            file.write(f"\n[registry]\ninsecure = {[registry.host]}\n")
        assert "rejected the username" in (await docker(f"login -u anna -p wrong {registry.host}")).err
        assert "Login Succeeded" in (await docker(f"login -u anna -p secret {registry.host}")).out
        await docker(f"logout {registry.host}")

    await cluster.client.users.update(await cluster.client.users.get("anna"), [Grant(Role.VIEWER, ("blog",))])
    shown = (await docker("service inspect blog_web")).out
    assert "MODE" in shown
    assert "private" not in shown


async def test_a_deploy_over_the_quota_changes_nothing(cluster, tmp_path):
    grant = ("--role", "deployer", "--stack", "small", "--allow", "process", "--quota", "replicas=1,memory=1g")
    token = (await cluster.manager.cli("token", "create", *grant, "small")).out.strip()
    environ, file = {"SWARMPY_HOST": cluster.manager.address, "SWARMPY_TOKEN": token}, tmp_path / "compose.yaml"
    file.write_text(QUOTA_STACK)
    deploy = f"stack deploy -d --prune -c {file} small"
    refused = await remote(environ, deploy, status=1)
    assert refused.out == ""
    assert f"{file}:5: services.b.deploy.replicas: the stack would use replicas=2" in refused.err
    assert "services.b.deploy.resources.limits.memory: the quota memory=1GiB needs a limit" in refused.err

    await cluster.manager.cli("token", "update", "--quota", "replicas=2,memory=none", "small")
    missing = (await remote(environ, deploy, status=1)).err
    await remote(environ, missing.split("`")[1].removeprefix("swarmpy ").replace("FILE", str(file)))
    await remote(environ, deploy)
    file.write_text(QUOTA_STACK.replace("  b:", "  c:"))
    assert "Removing service small_b" in (await remote(environ, deploy)).out
    await remote(environ, "stack rm small")


async def test_a_plan_beyond_the_ports_limit_gets_the_fix(cluster):
    secret = SecretSpec(name="big_key", data=os.urandom(MAX_USER_REQUEST_BYTES))
    async with Client.connect_to(cluster.manager.address, await admin_token(cluster, "big")) as client:
        with pytest.raises(SwarmError, match="exceeds the user port's 8 MiB, even compressed: move large"):
            await client.services.plan(PlanRequest("big", secrets=(secret,)))


async def test_a_failed_bundle_leaves_nothing(cluster, tmp_path):
    unknown = await cluster.manager.cli("user", "bundle", "-o", f"{tmp_path}/new", "nobody", check=False)
    assert (unknown.status, list(tmp_path.iterdir())) == (1, [])
    await cluster.client.users.create("ben")
    existing = await cluster.manager.cli("user", "bundle", "-o", str(tmp_path), "ben", check=False)
    assert "file exists" in existing.err
    assert "ben-docker" not in [token.name for token in await cluster.client.tokens.list()]


async def test_an_admins_certificate_is_rejected_on_the_nodes_port(cluster):
    await cluster.client.users.create("root", [Grant(Role.ADMIN)])
    created = await cluster.client.tokens.create_bundle("root", user="root")
    credentials = grpc.ssl_channel_credentials(created.root_pem, created.key_pem, created.cert_pem)
    name = role_name(identity.load(cluster.manager.state_dir).cluster_id, NodeRole.MANAGER)
    address, options = f"{cluster.manager.address}:{CONTROL_PORT}", [("grpc.ssl_target_name_override", name)]
    async with grpc.aio.secure_channel(address, credentials, [*options, ("grpc.enable_http_proxy", 0)]) as channel:
        for method in ("Control/ListServices", "CA/RenewCertificate"):
            with pytest.raises(grpc.RpcError) as raised:
                await channel.unary_unary(f"/swarmpy.api.v1.{method}")(b"", timeout=30)
            assert to_error(raised.value).code is Code.UNAUTHENTICATED


async def test_a_killed_gateway_is_restarted(cluster):
    node = cluster[2]
    async with Client.connect_to(node.address, await admin_token(cluster, "patient"), timeout_s=60) as client:
        await client.users.whoami()
        started = [json.loads(line) for line in node.log().splitlines() if "user_port_serving" in line]
        os.kill(started[-1]["pid"], signal.SIGKILL)
        assert (await client.node.info()).description.hostname == node.name


async def test_the_nodes_port_is_reported_as_the_wrong_one(cluster):
    environ = {"SWARMPY_HOST": f"{cluster.manager.address}:{CONTROL_PORT}"}
    environ["SWARMPY_TOKEN"] = await admin_token(cluster, "lost")
    for line in ("network ls", "inspect other"):
        assert "this is not a user port" in (await remote(environ, line, status=1)).err


async def test_revocation_ends_a_stream_with_its_reason(cluster):
    async with Client.connect_to(cluster[1].address, await admin_token(cluster, "watcher")) as client:
        changes = client.watch()
        await anext(changes)
        await cluster.client.tokens.revoke("watcher")
        with pytest.raises(SwarmError, match="revoked"):
            async for _ in changes:
                pass


async def test_a_deploy_needs_only_two_variables_and_survives_the_leaders_death(cluster, tmp_path):
    grant = ("--role", "deployer", "--stack", "shop", "--allow", "process")
    created = await cluster.manager.cli("token", "create", *grant, "ci")
    assert "adding `--allow managers`" in created.err
    token = created.out.strip()
    leader = await cluster.leader()
    hosts = ",".join(node.address for node in sorted(cluster.nodes, key=lambda node: node is not leader))
    environ, file = {"SWARMPY_HOST": hosts, "SWARMPY_TOKEN": token}, tmp_path / "compose.yaml"
    file.write_text(PROCESS_STACK.replace("SECONDS", "1000"))
    await remote(environ, f"stack deploy --detach=false -c {file} shop")
    assert (await remote(environ, "service ls --format {{.Name}}")).out == "shop_web\n"
    assert (await remote(environ, "service exec shop_web echo hello")).out == "hello\n"
    assert "--node" in (await remote(environ, "ps", status=1)).err
    await remote(environ, "swarm join-token worker", status=1)
    records = [one async for page in cluster.client.audit.read(user="token:ci") for one in page.records]
    assert {(one.call, one.result, one.source) for one in records} >= {
        ("Control.CreateService", "ok", "127.0.0.1"),
        ("TaskAccess.Exec", "ok", "127.0.0.1"),
        ("Control.GetJoinTokens", "permission_denied", "127.0.0.1"),
    }
    assert [one.detail for one in records if one.call == "TaskAccess.Exec"] == ["program echo"]

    file.write_text(PROCESS_STACK.replace("SECONDS", "2000").replace("100ms", "2s"))
    deploy = asyncio.ensure_future(remote(environ, f"stack deploy --detach=false -c {file} shop"))

    async def is_updating():
        return "2000" in repr((await cluster.client.services.get("shop_web")).service.spec)

    await until(is_updating, what="the update starts")
    leader.kill("manager")
    await deploy
    assert not any(token[-25:] in node.log() for node in cluster.nodes)


async def test_a_root_rotation_must_be_confirmed_and_needs_new_tokens(cluster):
    host, old = cluster.manager.address, await admin_token(cluster, "old")
    environ = {"SWARMPY_HOST": host, "SWARMPY_TOKEN": old}
    assert "--disconnect-users" in (await remote(environ, "swarm ca --rotate -q", status=1)).err
    assert "create new ones" in (await remote(environ, "swarm ca --rotate -q --disconnect-users")).err
    environ = {"SWARMPY_HOST": host, "SWARMPY_TOKEN": await admin_token(cluster, "new")}
    assert "token:new" in (await remote(environ, "whoami")).out
    assert "rotated" in (await remote({**environ, "SWARMPY_TOKEN": old}, "whoami", status=1)).err


async def test_a_taken_port_is_an_issue_until_the_port_is_closed(cluster):
    async def causes():
        issues = await cluster.client.cluster.issues()
        return {one.name: one.cause for one in issues if one.condition == "user_port_failed"}

    async def is_closed():
        ports = {port for node in cluster.nodes for port in node.listening_ports()}
        return not await causes() and not ports & {USER_PORT, USER_PORT - 1}

    async def is_reported():
        return "address already in use" in (await causes()).get(cluster[1].name, "")

    with socket.create_server((cluster[1].address, USER_PORT - 1)):
        await cluster.manager.cli("swarm", "update", "--user-port", str(USER_PORT - 1))
        await until(is_reported, what="the issue is reported")
        await cluster.manager.cli("swarm", "update", "--user-port", "0")
    await until(is_closed, what="the port is closed")
