"""Every role against every call, inside and outside its stacks, through the user port of a follower."""

from __future__ import annotations

import asyncio
import itertools
import json
import shlex
import sys
from contextlib import AsyncExitStack, aclosing, closing, suppress
from dataclasses import dataclass
from subprocess import PIPE

import grpc
import msgspec
import pytest
import pytest_asyncio
from google.protobuf.message_factory import GetMessageClass
from msgspec.structs import replace

from scripts.cluster import command_line
from swarmpy.api.v1 import node_pb2, node_pb2_grpc
from swarmpy.client import Client
from swarmpy.client.paths import sockets
from swarmpy.client.sessions import Ready
from swarmpy.errors import Code, SwarmError
from swarmpy.gateway.methods import forwarded_methods
from swarmpy.model import features
from swarmpy.model.access.settings import AccessSpec
from swarmpy.model.access.users import Role
from swarmpy.model.alerts.receivers import MuteKind
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.model.states import NodeRole
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.rpc.convert import to_proto
from swarmpy.rpc.dial import manager_channel, unix_channel, user_port_channel
from swarmpy.rpc.policy import Runs, policy_of
from swarmpy.rpc.status import CREDENTIAL_KEY, NODE_KEY, to_error
from swarmpy.security import identity
from swarmpy.security.user_tokens import TOKEN_SCHEME
from swarmpy.util.addresses import USER_PORT
from tests.support.api import expect_error
from tests.support.docker_cli import Docker
from tests.support.swarm import Swarm, process_spec
from tests.support.users import grant, in_stack

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

OWN, VIEWED, HIDDEN = STACKS = ("shop", "wiki", "blog")
"""Each user has its role on the first stack, is a viewer of the second, and has nothing on the third."""
VIEWER, LOG_READER, OPERATOR, DEPLOYER, ADMIN = Role
NUMBERS = itertools.count()


@dataclass
class Target:
    """The objects of one stack, for the requests of the matrix."""

    stack: str
    service: object
    task_id: str

    def new(self, spec):
        return to_proto(in_stack(self.stack, replace(spec, name=f"new{next(NUMBERS)}")))

    def name(self, suffix):
        return f"{self.stack}_{suffix}"


def by_ref(suffix):
    return lambda target: {"ref": target.name(suffix)}


def update_of_data(kind):
    return lambda t: {"ref": t.name("data"), "spec": to_proto(in_stack(t.stack, kind(name="data", data=b"1")))}


IDLE = process_spec("idle", "sleep", "1000", replicas=0)
CLUSTER_CALLS = {
    None: "WhoAmI ListTokens RevokeToken GetLoginSettings Login",
    VIEWER: "GetCluster GetConsensus ListNodes GetNode ListIssues Watch ListServices ListTasks ListNetworks "
    "ListUnsavedDatabases "
    "ListConfigs ListSecrets ListEvents FollowDetailedEvents ListRoutes GetInternalRoot ListServiceStats ListNodeStats "
    "GetUpgrade ListBackups ListPoints ListMutes ListSwarmImages ListDeploys WaitDeploy ListOperations",
    OPERATOR: "Unmute PingNodes CancelOperation",
    DEPLOYER: "CommitUpload RemoveSwarmImage ForceRenewal GetDeployTicket StageDeploy CommitDeploy EndDeploy",
}
"""Calls that name no object of a stack, by the role that they need. Any call in neither table needs an admin."""
OBJECT_CALLS = {
    "GetService": (VIEWER, by_ref("web")),
    "GetServiceHistory": (VIEWER, by_ref("web")),
    "ExplainService": (VIEWER, by_ref("web")),
    "LocatePaths": (DEPLOYER, lambda t: {"stack": t.stack, "paths": ["/srv"]}),
    "GetAdoption": (DEPLOYER, lambda t: {"stack": t.stack}),
    "SurveyNodes": (DEPLOYER, lambda t: {"data": msgspec.msgpack.encode({"stack": t.stack})}),
    "GetTask": (VIEWER, lambda t: {"ref": t.task_id}),
    "GetNetwork": (VIEWER, by_ref("data")),
    "GetConfig": (VIEWER, by_ref("data")),
    "GetSecret": (VIEWER, by_ref("data")),
    "ListTaskStats": (VIEWER, lambda t: {"service": t.name("web")}),
    "GetStatsHistory": (VIEWER, lambda t: {"service": t.name("web"), "since_s": 60}),
    "SearchLogs": (LOG_READER, by_ref("web")),
    "QuoteLogs": (LOG_READER, lambda t: {"ref": t.task_id}),
    "AskNameServer": (OPERATOR, lambda t: {"task_id": t.task_id, "query": b"\0\1\1\0\0\1" + bytes(6) + b"\0\0\1\0\1"}),
    "UpdateService": (
        OPERATOR,
        lambda t: {
            "service_id": t.service.id,
            "version": t.service.version,
            "spec": to_proto(t.service.spec),
            "client_level": features.LEVEL,
        },
    ),
    "RestartService": (OPERATOR, by_ref("idle")),
    "ControlUpdate": (OPERATOR, lambda t: {"ref": t.name("idle"), "action": RolloutAction.RESUME}),
    "RebalanceService": (OPERATOR, by_ref("idle")),
    "ProceedService": (OPERATOR, by_ref("idle")),
    "AcknowledgeData": (OPERATOR, by_ref("idle")),
    "RunBackups": (OPERATOR, lambda t: {"ref": t.name("idle"), "work": "backup"}),
    "Mute": (OPERATOR, lambda t: {"kind": "service", "name": t.name("idle"), "duration_s": 60}),
    "RollbackService": (
        OPERATOR,
        lambda t: {"service_id": t.service.id, "version": t.service.version, "to_spec_version": 1},
    ),
    "RollbackStack": (OPERATOR, lambda t: {"stack": t.stack}),
    "CheckSpec": (DEPLOYER, lambda t: {"service": t.new(IDLE)}),
    "CreateService": (DEPLOYER, lambda t: {"spec": t.new(IDLE)}),
    "RunCommand": (DEPLOYER, lambda t: {"ref": t.name("idle"), "command": ["true"]}),
    "ReleaseService": (DEPLOYER, by_ref("idle")),
    "UpdateConfig": (DEPLOYER, update_of_data(ConfigSpec)),
    "UpdateSecret": (DEPLOYER, update_of_data(SecretSpec)),
    "CreateNetwork": (DEPLOYER, lambda t: {"spec": t.new(NetworkSpec())}),
    "SetNetworkIpv6": (DEPLOYER, lambda t: {"ref": t.name("data"), "ipv6": False}),
    "CreateConfig": (DEPLOYER, lambda t: {"spec": t.new(ConfigSpec(data=b"1"))}),
    "CreateSecret": (DEPLOYER, lambda t: {"spec": t.new(SecretSpec(data=b"1"))}),
    "BeginDeploy": (DEPLOYER, lambda t: {"stack": t.stack}),
    "BeginUpload": (DEPLOYER, lambda t: {"stack": t.stack, "name": "web"}),
    "RemoveService": (DEPLOYER, by_ref("idle")),
    "RemoveNetwork": (DEPLOYER, by_ref("data")),
    "RemoveConfig": (DEPLOYER, by_ref("data")),
    "RemoveSecret": (DEPLOYER, by_ref("data")),
}
TASK_CALLS = {
    "TaskAccess.Exec": lambda t: {"exec": {"ref": t.task_id, "command": ["true"]}},
    "TaskAccess.Dial": lambda t: {"target": {"task_id": t.task_id, "port": 1}},
    "Containers.Get": lambda t: {"ref": t.task_id},
    "Containers.CopyOut": lambda t: {"ref": t.task_id, "path": "/"},
    "Containers.CopyIn": lambda t: {"begin": {"ref": t.task_id, "path": "/"}},
}
METHODS = list(forwarded_methods().values())


def short_name(method):
    return f"{method.containing_service.name}.{method.name}"


def is_node_call(method):
    return policy_of(f"/{method.containing_service.full_name}/{method.name}").runs is Runs.NODE


class Team(Swarm):
    """Two managers and a worker, three stacks, and a token for each role."""

    async def set_up(self, stack):
        follower = await self.add("follower")
        await self.join([follower], NodeRole.MANAGER)
        cluster = (await self.client.cluster.get()).cluster
        await self.client.cluster.update(cluster, replace(cluster.spec, access=AccessSpec(port=USER_PORT)))
        self.follower, self.worker = follower, self.nodes[1]
        self.tokens = {role: await self.token(role, role) for role in Role}
        await self.client.users.create("nobody")
        self.tokens[None] = (await self.client.tokens.create("none", user="nobody")).text
        for name in STACKS:
            web = process_spec("web", "sh", "-c", f"echo hello {name}; exec sleep 1000")
            on_worker = replace(web.task, placement=replace(web.task.placement, constraints=("node.role==worker",)))
            await self.create(in_stack(name, replace(web, task=on_worker)))
        self.task_ids = {name: (await self.running(f"{name}_web", 1))[0].id for name in STACKS}
        self.channel = await stack.enter_async_context(
            user_port_channel(f"{follower.address}:{USER_PORT}", cluster.root_ca.cert_pem.encode())
        )
        await self.channel.channel_ready()

    async def token(self, name, role, **options):
        grants = [grant(role)] if role is ADMIN else [grant(role, OWN), grant(VIEWER, VIEWED)]
        return (await self.client.tokens.create(name, grants=grants, **options)).text

    def connect(self, token):
        return Client.connect_to(self.follower.address, token)

    async def cli(self, token, *args, stdin=b""):
        environ = {**self.follower.environ, "SWARMPY_HOST": self.follower.address, "SWARMPY_TOKEN": token}
        return await command_line.run(args, environ, stdin=stdin)

    async def target(self, name):
        """Return a stack's objects, after creating those that are missing."""
        specs = (NetworkSpec(name="data"), ConfigSpec(name="data", data=b"1"), SecretSpec(name="data", data=b"1"), IDLE)
        client = self.client
        for kind, spec in zip((client.networks, client.configs, client.secrets, client.services), specs, strict=True):
            try:
                await kind.get(f"{name}_{spec.name}")
            except SwarmError:
                await kind.create(in_stack(name, spec))
        return Target(name, (await client.services.get(f"{name}_idle")).service, self.task_ids[name])

    async def call(self, token, method, fields=None):
        """Make a call and return its error, or None. Without `fields`, a write is invalid and changes nothing."""
        for _ in range(10):
            error = await self._call_once(token, method, fields)
            # gRPC loses the status of a stream that is refused while its client is writing.
            if not (method.client_streaming and error is not None and error.code is Code.INTERNAL):
                break
        return error

    async def _call_once(self, token, method, fields):
        request = GetMessageClass(method.input_type)(**(fields or {}))
        if fields and "request_id" in method.input_type.fields_by_name:
            request.request_id = f"r{next(NUMBERS)}"
        metadata = [("authorization", f"Bearer {token}")]
        metadata += [(NODE_KEY, self.worker.name.encode())] if is_node_call(method) else []
        path, options = f"/{method.containing_service.full_name}/{method.name}", {"metadata": metadata, "timeout": 20}
        if method.client_streaming:
            call = self.channel.stream_stream(path)(**options)
        else:
            call = self.channel.unary_stream(path)(request.SerializeToString(), **options)
        try:
            if method.containing_service.name == "TaskAccess":
                await call.read()  # the node's greeting
            if method.client_streaming:
                with suppress(grpc.RpcError, asyncio.InvalidStateError):  # the call has ended, which `read` reports
                    await call.write(request.SerializeToString())
                    await call.done_writing()
            responses = 2 if method.name == "SearchLogs" else 1  # the first is only a greeting
            for _ in range(responses):
                await call.read()
        except grpc.RpcError as error:
            return to_error(error)
        finally:
            call.cancel()
        return None


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def team():
    async with Team(2) as team, AsyncExitStack() as stack:
        await team.set_up(stack)
        yield team


def outcome(error):
    """Reduce an error to whether the call was let through. It may then have failed for an ordinary reason."""
    if error is None or error.message.startswith("node "):  # the node's own errors start with its name
        return "allowed"
    if error.code is Code.PERMISSION_DENIED:
        return "denied"
    if error.code is Code.NOT_FOUND and error.message.startswith("no such"):
        return "hidden"
    assert error.code not in (Code.INTERNAL, Code.UNAUTHENTICATED, Code.UNAVAILABLE), error
    return "allowed"


def has_role(role, needed):
    return needed is None or (role is not None and role.includes(needed))


async def test_calls_on_the_cluster(team):
    needs = {name: role for role, names in CLUSTER_CALLS.items() for name in names.split()}
    actual, expected = {}, {}
    for method, (role, token) in itertools.product(METHODS, team.tokens.items()):
        if short_name(method) in TASK_CALLS or method.name in OBJECT_CALLS:
            continue
        if role is ADMIN and is_node_call(method) and method.name != "List":
            continue  # the node has its own policy, and `Prune` needs no argument
        key = short_name(method), role
        actual[key] = outcome(await team.call(token, method))
        needed = ADMIN if is_node_call(method) else needs.get(method.name, ADMIN)
        expected[key] = "allowed" if has_role(role, needed) else "denied"
    assert {key: value for key, value in actual.items() if value != expected[key]} == {}


async def test_calls_on_objects(team):
    calls = {**OBJECT_CALLS, **{name: (DEPLOYER, fields) for name, fields in TASK_CALLS.items()}}
    wrong, tried = {}, set()
    for method in METHODS:
        name = short_name(method) if is_node_call(method) else method.name
        if name not in calls:
            continue
        tried.add(name)
        needed, fields = calls[name]
        for stack in STACKS:
            target = await team.target(stack)
            for role, token in team.tokens.items():
                if role in (ADMIN, None) and stack != HIDDEN:
                    continue  # all stacks are alike to them
                role_on_stack = role if role in (ADMIN, None) else {OWN: role, VIEWED: VIEWER}.get(stack)
                by_stack = ("LocatePaths", "GetAdoption", "SurveyNodes", "RollbackStack", "CheckSpec")
                names_no_object = name.startswith(("Create", "Begin", *by_stack))
                is_hidden = role_on_stack is None and has_role(role, needed) and not names_no_object
                expected = "allowed" if has_role(role_on_stack, needed) else "hidden" if is_hidden else "denied"
                error = await team.call(token, method, fields(target))
                if outcome(error) != expected:
                    wrong[name, role, stack] = expected, error
                if error is None and name == "RunCommand":
                    await team.remove(f"{stack}_idle-run1")
                if error is None and name.startswith(("Remove", "Update", "Rollback")):
                    target = await team.target(stack)
    assert (wrong, tried) == ({}, set(calls))


async def test_lists_have_only_visible_stacks(team):
    for name in STACKS:
        route = RouteSpec(host=f"{name}.example", port=80, tls=TlsMode.OFF)
        await team.create(in_stack(name, replace(IDLE, name="routed", routes=(route,))))
    try:
        async with team.connect(team.tokens[VIEWER]) as client:
            lists = (client.services, client.networks, client.configs, client.secrets, client.routes)
            texts = [repr(await one.list()) for one in lists]
            texts += [repr(await client.stats.services()), repr(await client.recent_events(since=1, detailed=True))]
            assert [[f"{name}_" in text for name in STACKS] for text in texts] == [[True, True, False]] * len(texts)
            assert {task.id for task in await client.tasks.list()} == {team.task_ids[OWN], team.task_ids[VIEWED]}
    finally:
        for name in STACKS:
            await team.client.services.remove(f"{name}_routed")


async def test_operators_mute_only_their_stacks(team):
    for name in (VIEWED, HIDDEN):
        await team.client.alerts.mute(MuteKind.STACK, name, 60)
    async with team.connect(team.tokens[OPERATOR]) as client:
        assert (await client.alerts.mute(MuteKind.STACK, OWN, 60)).created_by == "token:operator"
        assert {one.name for one in await client.alerts.mutes() if one.kind is MuteKind.STACK} == {OWN, VIEWED}
        await client.alerts.unmute(MuteKind.STACK, OWN)
        for kind, name, code in (
            (MuteKind.CLUSTER, "", Code.PERMISSION_DENIED),
            (MuteKind.NODE, team.worker.name, Code.PERMISSION_DENIED),
            (MuteKind.STACK, VIEWED, Code.PERMISSION_DENIED),
            (MuteKind.STACK, HIDDEN, Code.NOT_FOUND),
        ):
            await team.client.alerts.mute(kind, name, 60)
            for call in (client.alerts.mute(kind, name, 60), client.alerts.unmute(kind, name)):
                with pytest.raises(SwarmError) as caught:
                    await call
                assert caught.value.code is code


async def test_revoking_a_token_ends_its_logs_and_exec_session(team):
    async with team.connect(await team.token("leaver", DEPLOYER)) as client, AsyncExitStack() as stack:
        logs = await stack.enter_async_context(aclosing(client.logs("shop_web", follow=True)))
        await anext(logs)
        session = await stack.enter_async_context(await client.services.exec("shop_web", ["sleep", "1000"]))
        events = session.events()
        assert isinstance(await anext(events), Ready)
        await team.client.tokens.revoke("leaver")
        for stream in (logs, events):
            with pytest.raises(SwarmError) as raised:
                async for _ in stream:
                    pass
            assert raised.value.code is Code.UNAUTHENTICATED
        assert (await expect_error(client.services.list())).code is Code.UNAUTHENTICATED


ECHO_SERVER = """
import contextlib, os, socket
with socket.create_server((os.environ["HOST"], int(os.environ["PORT"]))) as server:
    while True:
        with server.accept()[0] as peer, contextlib.suppress(OSError):
            while data := peer.recv(100):
                peer.sendall(data)
"""


async def test_revoking_a_token_ends_its_port_forward(team):
    spec = process_spec("echo", sys.executable, "-c", ECHO_SERVER, ports=(PortSpec(target=8000, publish=False),))
    await team.create(in_stack("echo", spec))
    await team.running("echo_echo", 1)
    token = (await team.client.tokens.create("forwarder", grants=[grant(DEPLOYER, "echo")])).text
    environ = {**team.follower.environ, "SWARMPY_HOST": team.follower.address, "SWARMPY_TOKEN": token}
    command = (sys.executable, "-m", "swarmpy", "service", "port-forward", "echo_echo", ":8000")
    process = await asyncio.create_subprocess_exec(*command, env=environ, stdout=PIPE, stderr=PIPE)
    try:
        port = int((await process.stdout.readline()).split()[1].rpartition(b":")[2])
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            writer.write(b"hello\n")
            assert await reader.readline() == b"hello\n"
            await team.client.tokens.revoke("forwarder")
            with pytest.raises(ConnectionResetError):
                await reader.read()
        assert b"was revoked" in (await process.communicate())[1]
        assert process.returncode == 1
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await team.remove("echo_echo")


async def test_an_expired_token_is_refused(team):
    token = await team.token("brief", VIEWER, ttl_s=0.001)
    async with team.connect(token) as client:
        assert "token brief has expired" in (await expect_error(client.users.whoami())).message


async def test_a_credential_opens_no_call_between_nodes_and_a_worker_cannot_relay_one(team):
    metadata = ((CREDENTIAL_KEY, TOKEN_SCHEME + team.tokens[ADMIN]),)
    async with unix_channel(sockets(team.manager.state_dir).control) as channel:
        with pytest.raises(grpc.RpcError, match="only for nodes"):
            await node_pb2_grpc.CAStub(channel).RenewCertificate(node_pb2.RenewCertificateRequest(), metadata=metadata)
    async with manager_channel(identity.load(team.worker.state_dir), team.join_address) as channel:
        with pytest.raises(grpc.RpcError, match="only managers may relay"):
            await node_pb2_grpc.HealthStub(channel).Check(node_pb2.HealthRequest(), metadata=metadata)


OPERATED_STACK = """
services:
  web:
    image: 127.0.0.1:1/web:1
    environment: [B=1, A=2]
    ports: ["80"]
    volumes: ["data:/data"]
    secrets: [key]
    healthcheck: {test: "true", interval: 1s}
    deploy:
      resources: {limits: {memory: 64M}}
      update_config: {order: start-first}
      placement: {constraints: [node.hostname==nowhere]}
volumes:
  data:
secrets:
  key: {file: compose.yaml}
"""


@pytest.mark.needs("docker")
async def test_an_operator_can_use_dockers_cli_which_writes_back_whole_specs(team, tmp_path):
    (tmp_path / "compose.yaml").write_text(OPERATED_STACK)
    await team.manager.cli("stack", "deploy", "-d", "--resolve-image", "never", "-c", f"{tmp_path}/compose.yaml", "ops")
    await team.client.users.create("otto", [grant(OPERATOR, "ops")])
    printed = await team.manager.cli("user", "bundle", "--output", str(tmp_path / "otto"), "otto")
    docker = Docker(
        team.manager, here=tmp_path, environ=dict(word.split("=", 1) for word in shlex.split(printed.out)[1:])
    )
    for line in ("scale -d ops_web=2", "update -d --force ops_web", "rollback -d ops_web"):
        done = await docker(f"service {line}")
        assert done.status == 0, done.err
    assert "needs the deployer role" in (await docker("service update -d --env-add C=3 ops_web")).err


async def test_a_team_member_from_creation_to_removal(team):
    async def admin(line):
        return (await team.manager.cli(*line.split())).out.strip()

    async def anna(line):
        done = await team.cli(token, *line.split())
        return done.status, (done.out + done.err).strip()

    await admin("user create --role viewer --stack shop,wiki anna")
    token = await admin("token create --user anna --ttl 2d laptop")
    status, text = await anna("whoami")
    assert (status, text.splitlines()[:3]) == (0, ["User:    anna", "Role:    viewer on shop,wiki", "Token:   laptop"])
    assert json.loads((await anna("whoami --format json"))[1])["Grants"][0]["Stacks"] == ["shop", "wiki"]
    assert await anna("whoami --format {{.User}}") == (0, "anna")
    assert await anna("token ls --format {{.Name}}/{{.User}}") == (0, "laptop/anna")
    status, text = await anna("service logs shop_web")
    assert (status, "anna may not read logs: that needs the log-reader role" in text) == (1, True)
    assert await admin("user grant --role operator --stack shop anna") == "viewer on shop,wiki; operator on shop"
    assert await anna("service logs --raw shop_web") == (0, "hello shop")
    assert await admin("user revoke --stack shop anna") == "viewer on wiki"
    assert "no such service" in (await anna("service ps shop_web"))[1]
    await admin("user rm anna")
    assert "revoked" in (await anna("whoami"))[1]
    secret = token.rpartition("-")[2]
    assert [node.name for node in team.nodes if secret in node.log()] == []
