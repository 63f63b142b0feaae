"""What each role may change, and what it may see."""

from contextlib import aclosing
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import containers_pb2
from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client import TaskFilter
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import Principal, acting_as
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.access.roles import check_roles
from swarmpy.manager.alerts.observations import DeliveryFailure, Observations
from swarmpy.manager.api.paging import MAX_SCANNED_ROWS, read_page
from swarmpy.manager.api.rollbacks import RollbacksApi
from swarmpy.manager.api.tunnels.task_calls import authorize_task_call
from swarmpy.manager.store.tables import ALERT_RECEIVERS, ALERTS, NODES, SERVICE_VERSIONS, SERVICES, TASKS, TOKENS
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.alerts.receivers import Alert, AlertReceiver, ReceiverKind
from swarmpy.model.cluster.node import Node, UnservedPort
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    ContainerSpec,
    FileReference,
    Healthcheck,
    LogDriver,
    Mount,
    NetworkAttachment,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import ModeKind, MountType, TaskState
from swarmpy.model.workload.service import RegistryAuth
from swarmpy.model.workload.task import Task
from tests.support.api import expect_error, web_spec
from tests.support.store import put
from tests.support.users import access_api, grant, in_stack

EXEC = "/swarmpy.api.v1.TaskAccess/Exec"


def image_spec(stack, **container):
    return in_stack(stack, ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="web:1", **container))))


def with_container(spec, **fields):
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, **fields)))


async def deploy(api, spec):
    """Create a service as the admin, with one task on the node `n1`. The task's id is `task-<stack>`."""
    service = (await api.admin.services.create(spec)).service
    task = Task(id=f"task-{service.stack}", service_id=service.id, spec_version=1, slot=1, node_id="n1")
    await put(api.store, TASKS, task)
    return service


async def test_the_highest_role_on_each_stack_applies(api):
    """In Portainer, a second, read-only role took away the first one's rights (portainer/portainer#3366)."""
    await deploy(api, image_spec("blog"))
    client = await api.user(grant("viewer", "*"), grant("deployer", "shop-*"), grant("viewer", "shop-eu"), name="ci")
    await client.services.create(image_spec("shop-eu"))
    assert (await expect_error(client.services.remove("blog_web"))).message == (
        "token:ci may not remove services: that needs the deployer role on stack blog; see `swarmpy whoami`, and ask "
        "an admin"
    )
    for stack in ("shop", "blog2"):
        assert (await expect_error(client.services.create(image_spec(stack)))).code is Code.PERMISSION_DENIED


@pytest.mark.parametrize("role", ["viewer", "operator", "deployer"])
@pytest.mark.parametrize("download", [False, True])
async def test_only_admins_read_the_files_in_a_backup(role, download):
    async with access_api(with_backups=True) as api:
        client = await api.user(grant(role, "*"))
        async with aclosing(client.backups.read("shop_data", download=download)) as pieces:
            error = await expect_error(anext(pieces))
    assert error.code is Code.PERMISSION_DENIED and "may not read the files in backups" in error.message


async def test_an_operator_may_scale_restart_and_roll_back(api):
    await api.admin.networks.create(NetworkSpec(name="admins-only"))
    spec = image_spec("shop")
    service = await deploy(
        api, replace(spec, task=replace(spec.task, networks=(NetworkAttachment(target="admins-only"),)))
    )
    await api.admin.services.update(service, with_container(service.spec, image="web:2"))
    client = await api.user(grant("operator", "shop"))
    rolled_back = await client.services.rollback((await client.services.get("shop_web")).service)
    assert rolled_back.service.spec == service.spec
    await client.services.scale("shop_web", 5)
    restarted = await client.services.modify(
        "shop_web", lambda one: replace(one, task=replace(one.task, force_update=1))
    )
    assert (restarted.service.spec.mode.replicas, restarted.service.spec_version) == (5, 4)


async def test_an_operator_may_abort_an_update_and_restore_any_kept_version(api):
    first = await deploy(api, image_spec("shop"))
    for image in ("web:2", "web:3"):
        service = (await api.admin.services.modify("shop_web", partial(with_container, image=image))).service
    client = await api.user(grant("operator", "shop"))
    await client.services.abort("shop_web")
    assert (await client.services.rollback(service, to=1)).service.spec == first.spec


async def test_an_operator_may_rerun_a_job_whose_secret_has_changed(api):
    secret = in_stack("shop", SecretSpec(name="key", data=b"1"))
    await api.admin.secrets.create(secret)
    job = image_spec("shop", secrets=(FileReference(source="shop_key"),))
    await deploy(api, replace(job, mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1)))
    await api.admin.secrets.update("shop_key", replace(secret, data=b"2"))
    client = await api.user(grant("operator", "shop"))
    rerun = await client.services.modify("shop_web", lambda one: replace(one, task=replace(one.task, force_update=1)))
    assert rerun.service.spec.task.container.secrets[0].payload.endswith(".2")


@pytest.mark.parametrize(
    "change",
    [
        lambda spec: with_container(spec, image="web:2"),
        lambda spec: with_container(spec, env=("A=1",)),
        lambda spec: replace(spec, labels={**spec.labels, "a": "b"}),
        lambda spec: replace(spec, release=RolloutPolicy(before_update=UpdateHook(command=("sh",)))),
    ],
)
async def test_an_operator_may_not_change_anything_else(api, change):
    service = await deploy(api, image_spec("shop"))
    client = await api.user(grant("operator", "shop"), grant("deployer", "blog"))
    error = await expect_error(client.services.modify("shop_web", change))
    assert "that needs the deployer role on stack shop" in error.message
    assert (await api.admin.services.get("shop_web")).service == service


async def test_an_operator_may_not_replace_registry_credentials(api):
    service = await deploy(api, image_spec("shop"))
    client = await api.user(grant("operator", "shop"))
    auth = RegistryAuth(registry="docker.io", username="u", password="p")
    assert (
        "registry credentials" in (await expect_error(client.services.update(service, service.spec, auth=auth))).message
    )


async def test_an_operators_rollback_inherits_registry_credentials_but_cannot_bring_any(api):
    auth = RegistryAuth(registry="docker.io", username="u", password="p")
    first = (await api.admin.services.create(image_spec("shop"), auth=auth)).service
    service = (await api.admin.services.update(first, with_container(first.spec, image="a.example/web:2"))).service
    await api.store.update(lambda tx: tx.delete(SERVICE_VERSIONS, f"{service.id}.1"))  # its last task has ended
    client = await api.user(grant("operator", "shop"))
    error = await expect_error(client.services.update(service, first.spec, auth=replace(auth, username="other")))
    assert "registry credentials" in error.message
    await client.services.rollback(service)
    assert api.store.view().get(SERVICE_VERSIONS, f"{service.id}.3").pull_auth == auth


async def test_an_operator_may_undo_a_deploy_but_not_replace_its_record(api):
    first = await deploy(api, image_spec("shop"))
    service = (await api.admin.services.update(first, with_container(first.spec, image="web:2"), deploy_id="1")).service
    client = await api.user(grant("operator", "shop"))
    scaled = replace(service.spec, mode=ServiceMode(replicas=2))
    assert (
        "may not deploy stack shop"
        in (await expect_error(client.services.update(service, scaled, deploy_id="2"))).message
    )
    with acting_as(Principal("otto", (grant("operator", "shop"),), method="/swarmpy.api.v1.Control/RollbackStack")):
        rollbacks = RollbacksApi(GuardedStore(api.store, (check_roles,), ()), api.clock, bytes)
        await rollbacks.undo_deploy("shop", "r", force=False)
    assert (await client.services.get("shop_web")).service.spec == first.spec


async def test_an_object_cannot_be_moved_to_another_stack(api):
    client = await api.user(grant("deployer", "shop"))
    service = (await client.services.create(image_spec("shop"))).service
    config = in_stack("shop", ConfigSpec(name="conf", data=b"1"))
    await client.configs.create(config)
    for labels in ({}, {STACK_LABEL: "blog"}):
        for call in (
            client.services.update(service, replace(service.spec, labels=labels)),
            client.configs.update("shop_conf", replace(config, labels=labels)),
        ):
            assert (await expect_error(call)).code is Code.PERMISSION_DENIED


async def test_a_deployer_can_create_and_rotate_the_first_secret(api):
    client, secret = await api.user(grant("deployer", "shop")), in_stack("shop", SecretSpec(name="key", data=b"1"))
    await client.secrets.create(secret)
    service = (await client.services.create(image_spec("shop", secrets=(FileReference(source="shop_key"),)))).service
    assert (await client.secrets.update("shop_key", replace(secret, data=b"2"))).service_ids == (service.id,)
    await client.services.remove("shop_web")
    await client.secrets.remove("shop_key")


async def test_a_rotation_skips_hidden_services_and_says_so(api):
    client, secret = await api.user(grant("deployer", "shop")), in_stack("shop", SecretSpec(name="key", data=b"1"))
    await client.secrets.create(secret)
    service = await deploy(api, image_spec("blog", secrets=(FileReference(source="shop_key"),)))
    updated = await client.secrets.update("shop_key", replace(secret, data=b"2"))
    assert updated.warnings == ("services of other stacks keep their current version until an admin updates them",)
    assert (await api.admin.services.get("blog_web")).service == service


async def test_a_dry_run_does_not_confirm_a_guess_of_a_shared_secret(api):
    secret = in_stack("blog", SecretSpec(name="key", data=b"1234"))
    await api.admin.secrets.create(secret)
    client = await api.user(grant("deployer", "shop", allow=["secret=blog_key"]))
    assert [one.name for one in await client.secrets.list()] == ["blog_key"]
    assert (await expect_error(client.secrets.update("blog_key", secret, dry_run=True))).code is Code.PERMISSION_DENIED


async def test_a_write_to_any_other_table_needs_an_admin(api):
    with acting_as(Principal("ci", (grant("deployer", "*"),))):
        write = GuardedStore(api.store, (check_roles,), ()).update(lambda tx: tx.create(NODES, Node(id="n2")))
        assert "needs the admin role" in (await expect_error(write)).message
    assert not api.store.view().all(NODES)


async def test_a_write_is_refused_if_its_token_was_revoked_after_authentication(api):
    with acting_as(Principal("ci", (grant("admin"),), token_id="revoked")):
        write = GuardedStore(api.store, (), ()).update(lambda tx: tx.create(NODES, Node(id="n2")))
        assert (await expect_error(write)).code is Code.UNAUTHENTICATED


async def test_a_request_id_does_not_return_another_callers_result(api):
    await api.user(grant("admin"))
    (token,) = api.store.view().all(TOKENS)
    guarded = GuardedStore(api.store, (), ())
    assert await guarded.update(lambda tx: "theirs", request_id="r") == "theirs"
    with acting_as(Principal("ci", token.grants, token.id)):
        assert [await guarded.update(lambda tx, n=n: n, request_id="r") for n in (1, 2)] == [1, 1]


async def test_a_repeated_request_does_not_return_a_service_that_is_now_hidden_or_redacted(api):
    """The result of a known request id is the row as it is now."""
    service = await deploy(api, image_spec("shop"))
    anna = await api.admin.users.create("anna", [grant("operator", "shop")])
    token = (await api.admin.tokens.create("laptop", user="anna")).token
    guarded = GuardedStore(api.store, (), ())

    async def repeat():
        with acting_as(Principal("anna", anna.grants, token.id)):
            return await guarded.update(lambda tx: tx.get(SERVICES, service.id), request_id="r")

    assert await repeat() == await repeat() == service
    for role in ("viewer", "shop"), ("operator", "blog"):
        anna = await api.admin.users.update(anna, [grant(*role)])
        assert (await expect_error(repeat())).code is Code.PERMISSION_DENIED


async def test_a_hidden_object_looks_like_a_missing_one(api):
    client = await api.user(grant("deployer", "shop"))
    calls = {
        "blog_web": (client.services.get, client.services.remove, client.services.release),
        "blog_web.1": (client.tasks.get,),
        "shop_web.1.task-blog": (client.tasks.get,),
        "task-": (client.tasks.get,),
        "blog_net": (client.networks.get, client.networks.remove),
        "blog_key": (client.secrets.get, client.secrets.remove, client.configs.get, client.configs.remove),
    }

    async def messages():
        return [(await expect_error(call(ref))).message for ref, methods in calls.items() for call in methods]

    while_missing = await messages()
    service = await deploy(api, image_spec("blog"))
    await api.admin.networks.create(in_stack("blog", NetworkSpec(name="net")))
    await api.admin.secrets.create(in_stack("blog", SecretSpec(name="key", data=b"1")))
    await api.admin.configs.create(in_stack("blog", ConfigSpec(name="key", data=b"1")))
    assert await messages() == while_missing
    for kind in (client.services, client.tasks, client.networks, client.secrets, client.configs):
        assert await kind.list() == []
    for wanted in (TaskFilter(service_ids=(service.id,)), TaskFilter(node_ids=("n1",))):
        assert await client.tasks.list(wanted) == []


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("networks", NetworkSpec(name="data", subnet="10.9.0.0/24")),
        ("secrets", SecretSpec(name="data", data=b"1")),
        ("configs", ConfigSpec(name="data", data=b"1")),
    ],
)
async def test_a_refused_creation_does_not_reveal_a_hidden_name_or_subnet(api, kind, spec):
    create, hidden = getattr(await api.user(grant("deployer", "shop")), kind).create, in_stack("blog", spec)
    attempts = [hidden, replace(hidden, labels={STACK_LABEL: "shop"})]
    attempts += [in_stack("shop", spec)] if kind == "networks" else []
    while_missing = [(await expect_error(create(attempt))).message for attempt in attempts]
    await getattr(api.admin, kind).create(hidden)
    assert [(await expect_error(create(attempt))).message for attempt in attempts] == while_missing


async def test_an_id_prefix_is_not_ambiguous_with_hidden_objects(api):
    blog = await deploy(api, image_spec("blog"))
    await deploy(api, image_spec("shop"))
    await put(api.store, TASKS, *(Task(id=f"task-{n}", service_id=blog.id, spec_version=1, slot=n) for n in range(120)))
    task, _ = await (await api.user(grant("viewer", "shop"))).tasks.get("task-")
    assert task.id == "task-shop"


async def test_a_page_stops_after_a_bounded_number_of_hidden_rows(api):
    tasks = (Task(id=f"t{n}", service_id="hidden", spec_version=1, slot=n) for n in range(MAX_SCANNED_ROWS + 1))
    await put(api.store, TASKS, *tasks)
    with acting_as(Principal("ci", (grant("viewer", "shop"),))):
        page = read_page(GuardedStore(api.store, (), ()).view(), TASKS, pb.Page(), lambda task: True)
    assert (page.rows, bool(page.next_page)) == ([], True)


async def test_only_the_pattern_for_everything_covers_objects_outside_stacks(api):
    await deploy(api, web_spec("loose"))
    assert await (await api.user(grant("viewer", "l*"))).services.list() == []
    assert len(await (await api.user(grant("viewer", "*"))).services.list()) == 1


async def test_a_viewer_gets_no_values_that_may_hold_passwords(api):
    check = Healthcheck(test=("CMD", "ping", "hunter2"))
    mount = Mount(
        type=MountType.VOLUME, source="v", target="/v", driver_options={"o": "hunter2", "type": "cifs", "device": "//a"}
    )
    spec = image_spec(
        "shop",
        env=("PASSWORD=hunter2",),
        command=("hunter2",),
        args=("hunter2",),
        healthcheck=check,
        readiness=check,
        mounts=(mount,),
    )
    task = replace(spec.task, log_driver=LogDriver(name="syslog", options={"tag": "hunter2"}))
    spec = replace(spec, task=task, release=RolloutPolicy(before_update=UpdateHook(command=("hunter2",))))
    await deploy(api, spec)
    await api.admin.services.restart("shop_web")
    await api.admin.configs.create(in_stack("shop", ConfigSpec(name="conf", data=b"hunter2")))

    async def read_all(client):
        async with aclosing(client.watch()) as changes:
            await anext(changes)
            await api.admin.services.scale("shop_web", 2)
            reads = (client.services.get("shop_web"), client.tasks.get("task-shop"), client.configs.get("shop_conf"))
            return [
                repr(await read)
                for read in (*reads, client.services.list(), client.services.history("shop_web"), anext(changes))
            ]

    as_viewer = await read_all(await api.user(grant("viewer", "shop"), grant("deployer", "blog")))
    assert [text for text in as_viewer if "hunter2" in text] == []
    assert "PASSWORD=<hidden>" in as_viewer[0]
    assert all("hunter2" in text for text in await read_all(await api.user(grant("operator", "shop"))))


async def test_watches_and_events_have_only_the_callers_stacks(api):
    """Nomad's stream of all namespaces needed rights on only one (hashicorp/nomad#25089)."""
    client = await api.user(grant("viewer", "shop"))
    async with aclosing(client.watch()) as changes, aclosing(client.watch_detailed_events()) as events:
        await anext(changes), await anext(events)
        for stack in ("blog", "shop"):
            await deploy(api, image_spec(stack))
            await put(api.store, TASKS, replace(api.store.view().get(TASKS, f"task-{stack}"), state=TaskState.FAILED))
            await api.admin.services.remove(f"{stack}_web")
        seen = repr([await anext(changes) for _ in range(4)])
        assert ("blog" in seen, seen.count("removed=True")) == (False, 1)
        assert [event.id for event in (await anext(events))[0]] == ["task-shop"]
    history, _ = await client.recent_events(since=api.clock.now(), detailed=True)
    assert [(event.action, event.attributes["name"]) for event in history] == [
        ("create", "shop_web"),
        ("fail", "shop_web.1"),
        ("remove", "shop_web"),
    ]


async def test_a_watch_reports_the_removal_of_a_task_whose_service_is_gone(api):
    services = [await deploy(api, image_spec(stack)) for stack in ("blog", "shop")]
    for service in services:
        await api.admin.services.remove(service.id)

    def remove_everything(tx):
        for service in services:
            tx.delete(TASKS, f"task-{service.stack}")
            tx.delete(SERVICE_VERSIONS, f"{service.id}.1")

    guarded, revision = GuardedStore(api.store, (), ()), api.store.revision
    with acting_as(Principal("ci", (grant("viewer", "shop"),))), guarded.watch(TASKS) as early:
        await api.store.update(remove_everything)
        with guarded.watch(TASKS, since=revision) as resumed:
            for watch in (early, resumed):
                assert [(change.id, change.after) for change in watch.poll().changes] == [("task-shop", None)]


async def test_a_service_that_moves_to_a_hidden_stack_appears_to_be_removed(api):
    service = await deploy(api, image_spec("shop"))
    client = await api.user(grant("viewer", "shop"))
    async with aclosing(client.watch()) as changes:
        await anext(changes)
        await api.admin.services.update(service, replace(service.spec, labels={STACK_LABEL: "blog"}))
        (change,) = (await anext(changes)).changes
    assert (change.removed, "blog" in repr(change)) == (True, False)
    assert await client.tasks.list() == []


async def test_issues_are_those_of_the_callers_stacks(api):
    for stack in ("blog", "shop"):
        await deploy(api, replace(image_spec(stack), routes=(RouteSpec(host=f"{stack}.example", port=80),)))
    assert {issue.name for issue in await (await api.user(grant("viewer", "shop"))).cluster.issues()} == {"shop_web"}


async def test_only_admins_see_why_a_receiver_fails(api, monkeypatch):
    errors = {"r": DeliveryFailure("550 who is anna")}
    monkeypatch.setattr("tests.support.api.Observations", partial(Observations, delivery_errors=errors))
    issue = ClusterIssue("key", "warning", "node", "n1", "node1", "node node1 is down")
    await put(api.store, ALERT_RECEIVERS, AlertReceiver("r", "email", ReceiverKind.EMAIL, b""))
    await put(api.store, ALERTS, Alert("a", "r", issue, started_at=api.clock.now() - 60))
    for client, count in ((api.admin, 1), (await api.user(grant("deployer", "*")), 0)):
        assert [issue.cause for issue in await client.cluster.issues()].count("550 who is anna") == count


async def test_a_node_reports_only_the_unserved_ports_of_visible_services(api):
    for stack, port in (("blog", 8080), ("shop", 8081)):
        await deploy(api, in_stack(stack, web_spec(ports=(PortSpec(target=80, published=port),))))
    await put(api.store, NODES, Node(id="n1", unserved_ports=(UnservedPort(port=8080), UnservedPort(port=8081))))
    for pattern, expected in (("shop", [8081]), ("*", [8080, 8081])):
        client = await api.user(grant("viewer", pattern))
        for node in (await client.nodes.get("n1"), *await client.nodes.list()):
            assert [one.port for one in node.unserved_ports] == expected


async def test_a_rotation_must_suit_the_routes_of_hidden_services(api):
    client = await api.user(grant("deployer", "shop"))
    secret = in_stack("shop", SecretSpec(name="users", data=b"anna:$2y$05$hash"))
    await client.secrets.create(secret)
    route = RouteSpec(host="blog.example", port=80, basic_auth="shop_users")
    await deploy(api, replace(image_spec("blog"), routes=(route,)))
    message = (await expect_error(client.secrets.update("shop_users", replace(secret, data=b"text")))).message
    assert ("another stack" in message, "blog" in message) == (True, False)
    await client.secrets.update("shop_users", replace(secret, data=b"otto:$2y$05$hash"))


async def test_conflicts_do_not_name_hidden_services(api):
    client = await api.user(grant("deployer", "shop", allow=["port=8080", "host=*"]))
    network = await client.networks.create(in_stack("shop", NetworkSpec(name="net")))
    published = web_spec(ports=(PortSpec(target=80, published=8080),))
    route = RouteSpec(host="blog.example", port=80, tls=TlsMode.OFF, redirect_from=("www.example",))
    task = replace(published.task, networks=(NetworkAttachment(target=network.id),))
    await deploy(
        api,
        in_stack(
            "blog", replace(published, routes=(route,), task=replace(image_spec("blog").task, networks=task.networks))
        ),
    )
    routed = replace(image_spec("shop"), routes=(RouteSpec(host="www.example", port=80),))
    for call in (
        client.services.create(in_stack("shop", published)),
        client.services.create(routed),
        client.networks.remove(network.id),
    ):
        message = (await expect_error(call)).message
        assert ("another stack" in message, "blog" in message) == (True, False), message


@pytest.mark.parametrize(
    ("ref", "options", "node_id", "code"),
    [
        ("task-blog", {}, "n1", Code.NOT_FOUND),
        ("shop_web.1.task-blog", {}, "n1", Code.NOT_FOUND),
        ("task-wiki", {}, "n1", Code.PERMISSION_DENIED),
        ("task-shop", {}, "n2", Code.NOT_FOUND),
        ("task-shop", {"privileged": True}, "n1", Code.PERMISSION_DENIED),
        ("task-shop-agent", {}, "n1", Code.PERMISSION_DENIED),
        ("a-standalone-container", {}, "n1", Code.NOT_FOUND),
        ("", {}, "n1", Code.INVALID_ARGUMENT),
    ],
)
async def test_exec_is_checked_against_the_stack_of_its_task(api, ref, options, node_id, code):
    """Nomad checked the namespace in the request instead of the allocation's (hashicorp/nomad#6432)."""
    for stack in ("blog", "shop", "wiki"):
        await deploy(api, image_spec(stack))
    await deploy(api, image_spec("shop-agent", mounts=(Mount(source="/", target="/host"),)))
    request = containers_pb2.StreamRequest(exec=containers_pb2.ExecBegin(ref=ref, **options)).SerializeToString()
    caller = Principal("ci", (grant("deployer", "shop*"), grant("operator", "wiki")), method=EXEC)
    with acting_as(caller), pytest.raises(SwarmError) as raised:
        authorize_task_call(api.store.view(), EXEC, request, node_id)
    assert raised.value.code is code


async def test_the_node_gets_the_id_of_the_task_that_was_checked(api):
    await deploy(api, image_spec("shop"))
    request = containers_pb2.StreamRequest(exec=containers_pb2.ExecBegin(ref="blog_web.1.task-shop"))
    with acting_as(Principal("ci", (grant("deployer", "shop"),), method=EXEC)):
        _, relayed = authorize_task_call(api.store.view(), EXEC, request.SerializeToString(), "n1")
    assert containers_pb2.StreamRequest.FromString(relayed).exec.ref == "task-shop"
