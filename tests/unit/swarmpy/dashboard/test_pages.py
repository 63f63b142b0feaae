"""Pages, live updates and actions, against a fake client."""

import asyncio
import json
import re
from html.parser import HTMLParser
from types import SimpleNamespace
from urllib.parse import quote

import pytest
from msgspec.structs import replace
from yarl import URL

from swarmpy.client import Change, Changes, Code, SwarmError
from swarmpy.client.contexts import ContextStore
from swarmpy.client.service_results import SpecCheck
from swarmpy.dashboard import server
from swarmpy.dashboard.charts import CPU, draw_chart
from swarmpy.dashboard.command import cluster_name
from swarmpy.dashboard.pages.events import select_events
from swarmpy.dashboard.pages.services import TABS
from swarmpy.dashboard.spec_changes import spec_changes
from swarmpy.dashboard.state import ClusterState
from swarmpy.dashboard.status import update_controls
from swarmpy.model.access.users import CallerIdentity, Grant, Role
from swarmpy.model.alerts.issues import ClusterIssue, Remedy
from swarmpy.model.alerts.receivers import AlertMute, MuteKind, ReceiverStatus
from swarmpy.model.cluster.node import Node, NodeDescription, NodeSpec, Platform
from swarmpy.model.cluster.reboot import REBOOT_REQUIRED, NodeReboot, RebootStep
from swarmpy.model.deploys.history import HistoryEntry
from swarmpy.model.deploys.stack_deploy import DeployedService, DeployResult, StackDeploy
from swarmpy.model.networking.endpoints import ServicePort, Transport
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.networking.route_status import CertificateStatus, EdgeNodeStatus, RouteListing, RouteStatus
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.reports.operation import Operation
from swarmpy.model.reports.stats import NodeStats, RouteStats, ServiceStats, StatsPoint, Usage
from swarmpy.model.reports.urls import port_urls, route_url
from swarmpy.model.spec import service_spec as spec
from swarmpy.model.spec.autoscaling import AutoscalingPolicy, ScalingDecision
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.model.states import ModeKind, MountType, NodeState, TaskState, UpdateState
from swarmpy.model.storage.backup import BackupPoint, BackupStatus
from swarmpy.model.storage.volume import LocalVolume
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.hook import HookRun, HookState
from swarmpy.model.workload.job import Run, ScheduleStatus
from swarmpy.model.workload.service import Endpoint, Service, SourceRevision, UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import NodeVerdict
from tests.support.clock import FakeClock
from tests.support.releases import paused_by_hand, rolled_back, with_canary
from tests.unit.swarmpy.dashboard.fakes import FakeClient, dashboard, post, returning, reviewed, status

X = "\"'></title></code><injected injected=1>/?#{{7*7}}`<injected>`"
LISTS = ("", "services", "stacks", "jobs", "nodes", "events", "routes", "networks", "volumes", "configs", "secrets")


def named(name, **fields):
    return Service(f"id-{name}", spec.ServiceSpec(name=name), **fields)


def alerts_with_markup():
    receiver = ReceiverStatus(X, X, X, last_error=X, stacks=(X,), severities=(X,), header_names=(X,))
    mute = AlertMute(X, MuteKind.STACK, X, X, comment=X, created_by=X)
    return SimpleNamespace(list=returning([receiver]), mutes=returning([mute]))


def deploy_with_markup():
    deploy = StackDeploy(X, X, user=X, source=SourceRevision(X), subject=X, author=X, message=X, urls=(X,))
    return replace(deploy, result=DeployResult.SUCCEEDED, is_partial=True, services=(DeployedService(X),))


def add_operations_with_markup(client):
    moved = VolumeTransfer(id=X, volumes=(X,), node_name=X, old_node_id=X, old_node_name=X, error=X, created_at=1.0)
    client.transfers = SimpleNamespace(list=returning([moved]))
    client.operations.list = returning([Operation(X, X, X, X, X, X, X, X, 1.0, X, 1.0, X, None, Remedy((X,), X), X)])


def client_with_markup():
    """Return a cluster with markup in every string, even in those that validation would reject."""
    labels, files = {X: X, spec.STACK_LABEL: X}, (spec.FileReference(X),)
    container = spec.ContainerSpec(
        image=X,
        command=(X,),
        env=(f"{X.replace('=', '')}=hunter2",),
        mounts=(spec.Mount(MountType.VOLUME, X, X),),
        secrets=files,
        configs=files,
        healthcheck=spec.Healthcheck((X,)),
    )
    task = spec.TaskSpec(
        container=container, placement=spec.Placement((X,)), networks=(spec.NetworkAttachment("net1"),)
    )
    route = RouteSpec(X, 80, X, redirect_from=(X,), basic_auth=X)
    policies = {"release": RolloutPolicy(before_update=UpdateHook((X,))), "autoscaling": AutoscalingPolicy(1, 2, 0.5)}
    web = spec.ServiceSpec(name=X, labels=labels, task=task, routes=(route,), **policies)
    reports = {"autoscaled": ScalingDecision(2, reason=X), "hook_run": HookRun(1, HookState.FAILED, last_lines=(X,))}
    job = replace(web, name=f"job{X}", mode=spec.ServiceMode(ModeKind.REPLICATED_JOB, schedule=spec.Schedule(X)))
    config = Config("c1", ConfigSpec(X, labels, X.encode()))
    description = NodeDescription(X, Platform(X, X), engine_version=X, container_runtime=X)
    client = FakeClient(
        Service(
            "s1",
            web,
            previous_spec=spec.ServiceSpec(),
            update_status=UpdateStatus(UpdateState.PAUSED, message=X),
            **reports,
        ),
        Service("s2", job, runs=(Run(1, 1, message=X),), timetable=ScheduleStatus(1.0, message=X)),
        Task("t1", "s1", 1, 1, "n1", state=TaskState.RUNNING, not_ready_reason=X),
        Task("t2", "s1", 1, 2, "n1", state=TaskState.FAILED, error=X),
        Node("n1", NodeSpec(X, labels), description=description, message=X, addr=X),
        Network("net1", NetworkSpec(X, labels), subnet=X, problem=X),
        Secret("x1", SecretSpec(X, labels, b"hunter2")),
        config,
    )
    client.services.history = returning([HistoryEntry(X, "s1", number, job, user=X, message=X) for number in (2, 1)])
    client.rows.append(deploy_with_markup())
    client.configs.get = returning(config)
    routed = RouteStatus("s1", X, route, 1, (CertificateStatus(X, X, X, 1.0, problem=X, fix=X),))
    client.routes.list = returning(RouteListing((routed,), (EdgeNodeStatus("n1", X, X, problems=(X,)),)))
    client.cluster.issues = returning([ClusterIssue(X, X, X, one, X, X, X, X, 1.0) for one in ("s1", "n1")])
    backed_up = BackupStatus(id=X, volume=X, service=X, node=X, schedule=X, target=X, latest=BackupPoint(id=X))
    client.backups = SimpleNamespace(list=returning([backed_up, BackupStatus(id=X, schedule=X, problem=X)]))
    add_operations_with_markup(client)
    client.alerts = alerts_with_markup()
    client.services.explain = returning((NodeVerdict("n1", X, (X,)),))
    traffic = RouteStats(route.address, responses_per_s={"2xx": 7.0, "5xx": 0.5}, latency_s=0.012)
    client.stats.services = returning([ServiceStats("s1", X, routes=(traffic,))])
    client.stats.nodes = returning([NodeStats("n1", X, unknown_reason=X)])
    client.stats.history = returning([StatsPoint(at, Usage(cpu_cores=0.5, errors_per_s=1.0)) for at in (5.0, 10.0)])
    attributes = dict.fromkeys(("name", "node", "message", "image.old", "image.new"), X)
    client.recent_events = returning(([NodeEvent(kind, X, X, 1.0, attributes) for kind in (X, "events")], 1))
    client.on_node = lambda node: SimpleNamespace(
        volumes=SimpleNamespace(list=returning([LocalVolume(X, mountpoint=X)]))
    )
    return client


class Document(HTMLParser):
    def __init__(self, html):
        super().__init__()
        self.names, self.text = set(), ""
        self.feed(html)

    def handle_starttag(self, tag, attrs):
        self.names |= {tag, *(name for name, _ in attrs)}

    def handle_data(self, data):
        self.text += data


async def get(http, path):
    async with http.get(path) as response:
        assert response.status in (200, 404), path
        return Document(await response.text())


async def test_markup_stays_text_and_secrets_stay_hidden():
    name = quote(X, safe="")
    paths = [
        *(f"/{section}{query}" for section in LISTS for query in ("", f"?q=none{name}&page={name}")),
        *(f"/services/{name}?tab={tab}" for tab in TABS),
        *(f"/stacks/{name}", "/jobs/s2", "/nodes/n1", "/configs/c1", "/volumes?node=n1", f"/services/gone{name}"),
        *("/services/s1?tab=terminal&task=t1", "/services/s1?tab=history&version=1"),
        *(
            "/alerts",
            "/logs",
            f"/logs?stack={name}&since={name}",
            f"/logs?service=gone{name}&task={name}&q={name}&{name}=1",
        ),
        *(f"/search?q={name}", "/suggestions?q=injected"),
    ]
    async with dashboard(client_with_markup(), clock=FakeClock()) as (http, _, _):
        for path in paths:
            page = await get(http, path)
            assert X.replace("`", "") in page.text.replace("`", ""), path  # backticks mark commands in messages
            assert not page.names & {"injected", "style"}, path
            assert "hunter2" not in page.text, path


async def test_a_release_offers_the_actions_that_apply():
    canary = with_canary(named("web"))
    assert update_controls(canary) == ["promote", "pause", "abort"]
    assert update_controls(paused_by_hand(canary)) == ["resume", "abort"]
    assert update_controls(rolled_back(canary, "it failed")) == []
    async with dashboard(FakeClient(canary), clock=FakeClock()) as (http, _, _):
        text = (await get(http, "/services/web")).text
    assert "Awaiting promotion" in text and "swarmpy service promote web" in text


@pytest.mark.parametrize(
    ("crashed_ago_s", "badge"), [((300,), "Healthy"), ((300, 200, 100), "Crashing"), ((9, 6, 3), "Crashing")]
)
async def test_a_service_that_keeps_crashing_is_not_healthy(crashed_ago_s, badge):
    clock, count = FakeClock(), len(crashed_ago_s)
    history = {"crash_times": tuple(clock.now() - ago_s for ago_s in crashed_ago_s), "total_restarts": count}
    task = Task("t1", "id-web", 1, 1, "n1", state=TaskState.RUNNING, ready=True, **history)
    client = FakeClient(named("web"), task, Node("n1", state=NodeState.READY))
    async with dashboard(client, clock=clock) as (http, _, _):
        assert f"{badge}{count} restart" in (await get(http, "/services")).text


@pytest.mark.parametrize(
    ("role", "offered"),
    [
        (Role.VIEWER, set()),
        (Role.LOG_READER, {"logs"}),
        (Role.OPERATOR, {"logs", "values", "config", "mute", "unmute"}),
        (Role.DEPLOYER, {"logs", "values", "config", "mute", "unmute", "terminal", "edit"}),
        (Role.ADMIN, {"logs", "values", "config", "mute", "unmute", "terminal", "edit", "receivers"}),
    ],
)
async def test_each_role_is_offered_what_it_may_do(role, offered):
    client = client_with_markup()
    client.has_node, client.users = (
        False,
        SimpleNamespace(whoami=returning(CallerIdentity("a", (Grant(role, ("*",)),)))),
    )
    markers = {
        "logs": ("/services/s1", "/logs?service="),
        "terminal": ("/services/s1", "tab=terminal"),
        "values": ("/services/s1?tab=environment&values=shown", "hunter2"),
        "edit": ("/services/s1?tab=configuration", "edit-settings"),
        "config": ("/configs/c1", "<h2>Content</h2>"),
        "mute": ("/alerts", "open-mute"),
        "unmute": ("/alerts", "open-unmute"),
        "receivers": ("/alerts", "add-receiver"),
    }
    state, renderer = ClusterState(client, FakeClock()), server.Renderer("test", "swarmpy")
    await state.identify()
    await state.load()
    async with asyncio.TaskGroup() as group:
        queries, found = group.create_task(state.queries.run()), set()
        for name, (path, marker) in markers.items():
            await renderer.document(state, URL(path))  # waits for the page's queries
            html = renderer.fragment(state, URL(path))[1]
            assert not Document(html).names & {"injected", "style"}
            found |= {name} if marker in html else set()
        queries.cancel()
    assert found == offered


def test_routes_and_ports_link_to_their_applications():
    routes = (RouteSpec("a.test", 80, "/api"), RouteSpec("a.test", 80, tls=TlsMode.OFF), RouteSpec("*.a.test", 80))
    urls = [route_url(route, EdgeSpec(http_port=8080)) for route in routes]
    assert urls == ["https://a.test/api", "http://a.test:8080", ""]
    ports = (ServicePort(80, 81), ServicePort(53, 53, Transport.UDP), ServicePort(90))
    nodes = (Node("n1", state=NodeState.DOWN, addr="10.0.0.1"), Node("n2", state=NodeState.READY, addr="fd00::2"))
    assert port_urls(named("web", endpoint=Endpoint(ports=ports)), nodes) == ["http://[fd00::2]:81"]


async def test_a_stack_shows_its_urls_and_the_commit_of_its_last_successful_deploy():
    routed = spec.ServiceSpec("shop_web", {spec.STACK_LABEL: "shop"}, routes=(RouteSpec("shop.test", 80),))
    failed = StackDeploy("d2", "shop", 2, user="ci", source=SourceRevision("b" * 40), result=DeployResult.ROLLED_BACK)
    good = StackDeploy("d1", "shop", 1, source=SourceRevision("a" * 40), result=DeployResult.SUCCEEDED)
    client = FakeClient(Service("s1", routed), failed, good)
    async with dashboard(client) as (http, _, _), http.get("/stacks/shop") as response:
        heading, _, rows = (await response.text()).partition('id="deploys"')
    assert "aaaaaaa" in heading and "bbbbbbb" not in heading and 'href="https://shop.test"' in heading
    assert re.findall("Rolled back|Succeeded", rows) == ["Rolled back", "Succeeded"]


async def test_a_stack_shows_its_volumes_with_their_nodes():
    container = spec.ContainerSpec(mounts=(spec.Mount(type=MountType.VOLUME, source="shop_data", target="/data"),))
    database = spec.ServiceSpec("shop_db", {spec.STACK_LABEL: "shop"}, task=spec.TaskSpec(container=container))
    task = Task(id="t1", service_id="s1", spec_version=1, slot=1, node_id="n1", state=TaskState.RUNNING)
    client = FakeClient(Service("s1", database), task, Node("n1", NodeSpec(name="server1")))
    async with dashboard(client) as (http, _, _), http.get("/stacks/shop") as response:
        assert "shop_data on server1" in await response.text()


async def test_routes_show_their_rates():
    async with dashboard(client_with_markup(), clock=FakeClock()) as (http, _, _):
        assert "7.5/s – 0.5/s 12 ms" in " ".join((await get(http, "/routes")).text.split())


async def test_a_service_that_fails_its_requests_has_problems_and_so_has_a_route_without_a_task():
    ready = Task(id="t1", service_id="s1", spec_version=1, slot=1, state=TaskState.RUNNING, ready=True)
    client = FakeClient(Service("s1", spec.ServiceSpec("web", routes=(RouteSpec("a.test", 80),))), ready)
    issue = ClusterIssue("key", "critical", "service", "s1", "web", "", condition="server_errors")
    routes = (RouteStatus("s1", "web", RouteSpec("a.test", 80), 1), RouteStatus("s2", "api", RouteSpec("b.test", 80)))
    client.cluster.issues, client.routes.list = returning([issue]), returning(RouteListing(routes=routes))
    async with dashboard(client) as (http, _, _):
        for path in ("/services?show=problems", "/services/web", "/routes"):
            assert "Failing requests" in (await get(http, path)).text, path
        assert (await get(http, "/routes")).text.count("No ready task") == 1
        assert "Show the failed requests" in (await get(http, "/")).text


async def test_empty_cluster_suggests_commands():
    async with dashboard(FakeClient()) as (http, _, _):
        for section in set(LISTS) - {"nodes", "events"}:
            assert "data-copy" in (await get(http, f"/{section}")).names, section
        assert await status(http.get("/services/web")) == 404


async def test_lists_are_filtered_and_paged_on_the_server():
    async with dashboard(FakeClient(*(named(f"web{number}") for number in range(120)))) as (http, _, _):

        async def listed(query):
            return [word for word in (await get(http, f"/services?{query}")).text.split() if word.startswith("web")]

        assert await listed("") == [f"web{number}" for number in range(50)]
        assert await listed("page=99") == [f"web{number}" for number in range(100, 120)]
        assert await listed("q=WEB+77") == ["web77"]


async def test_socket_sends_changes_and_follows_the_url():
    client = FakeClient(named("first"))
    async with dashboard(client) as (http, origin, _), http.ws_connect("/live", origin=origin) as socket:

        async def html_with(text):
            while text not in (html := (await socket.receive_json()).get("html", "")):
                pass
            return html

        await socket.send_str("/services")
        assert "second" not in await html_with("first")
        client.changes.put_nowait(Changes(revision=2, changes=(Change(object=named("second")),)))
        assert "first" in await html_with("second")
        await socket.send_str("/services?q=sec")
        assert "first" not in await html_with('value="sec"')


@pytest.mark.parametrize(
    ("action", "form", "message"),
    [
        ("scale", {"replicas": "-1"}, "replicas must be a whole number"),
        ("scale", {"replicas": "9" * 19}, "replicas must be a whole number"),
        ("image", {"image": " "}, "enter an image"),
        ("rollback", {"revision": "3"}, "has changed since this dialog opened"),
        ("promote", {"revision": "3"}, "has changed since this dialog opened"),
        ("rollback-stack", {"revision": "3"}, "has changed since this dialog opened"),
        ("restore", {"revision": "4", "version": "x"}, "version must be a whole number"),
    ],
)
async def test_bad_action_is_explained(action, form, message):
    client = FakeClient()
    client.services.get = returning(SimpleNamespace(service=named("web", spec_revision=4)))
    client.services.list = returning([await client.services.get("web")])
    async with (
        dashboard(client) as (http, origin, _),
        http.post(f"/actions/{action}/web", data=form, headers={"Origin": origin}) as response,
    ):
        assert response.status == 400
        assert message in (await response.json())["error"]


async def change_image(before, image, resolve, **options):
    """Return the image that the action writes, and the panel that it shows first, if any."""
    client, written = FakeClient(), []
    web = Service("s1", spec.ServiceSpec(name="web", task=spec.TaskSpec(container=spec.ContainerSpec(before))))

    async def modify(ref, change):
        written.append(change(web.spec).task.container.image)
        return SimpleNamespace(service=web, warnings=())

    client.services.get, client.services.modify = returning(SimpleNamespace(service=web)), modify
    client.images, client.services.check = SimpleNamespace(resolve=resolve), returning(SpecCheck())
    async with dashboard(client, **options) as (http, origin, _):
        if warning := (await post(http, origin, "image/s1", {"image": image})).get("panel"):
            assert written == []
            await post(http, origin, "image/s1", {"image": image} | reviewed(warning))
    return written[0], warning


async def test_failed_digest_lookup_is_a_warning():
    async def resolve(image, auth=None):
        raise SwarmError(Code.UNAVAILABLE, "the registry is down")

    image, warning = await change_image("app:1", "app:2", resolve)
    assert image == "app:2"
    assert "the registry is down" in warning


async def test_private_image_is_resolved_with_the_users_login(tmp_path):
    async def resolve(image, auth=None):
        return f"{image}@{auth.username}"

    (tmp_path / "config.json").write_text(json.dumps({"auths": {"127.0.0.1:1": {"auth": "bWU6cHc="}}}))
    changed = await change_image("app:1", "127.0.0.1:1/app:2", resolve, environ={"DOCKER_CONFIG": str(tmp_path)})
    assert changed == ("127.0.0.1:1/app:2@me", None)


async def test_the_overview_lists_operations_and_cancels_them():
    move = Operation("move/data", "move", "volume data", "t1", waits_for="waits for db.2", cancel=Remedy((), ""))
    swap = Operation("import/logs", "import", "volume logs", "t2", cancel_problem="it is being swapped")

    async def cancel(ref):
        return {move.id: move}[ref]

    client = FakeClient()
    client.operations = SimpleNamespace(list=returning([move, swap]), cancel=cancel)
    async with dashboard(client) as (http, origin, _):
        page = (await get(http, "/")).text
        assert "waits for db.2" in page and "It cannot be canceled: it is being swapped" in page
        assert "operation cancel move/data" in page and "operation cancel import/logs" not in page
        response = await post(http, origin, "cancel-operation/movet1", {"id": move.id})
        assert "Canceling the move of volume data" in str(response)


async def test_commands_name_the_cluster_of_the_dashboard():
    client = FakeClient(named("web"))
    client.cluster.issues = returning([ClusterIssue(X, X, X, X, X, X, X, "run `swarmpy node rm old`", 1.0)])
    async with dashboard(client, program="swarmpy --context prod") as (http, _, _):
        assert "swarmpy --context prod service restart web" in (await get(http, "/services/web")).text
        assert "swarmpy --context prod node rm old" in (await get(http, "/")).text


async def test_commands_use_the_id_of_a_node_whose_name_is_ambiguous():
    names = {"n1": "twin", "n2": "twin", "n3": "single"}
    client = FakeClient(*(Node(node_id, description=NodeDescription(name)) for node_id, name in names.items()))
    async with dashboard(client) as (http, _, _):
        assert "--availability drain n2" in (await get(http, "/nodes/n2")).text
        assert "--availability drain single" in (await get(http, "/nodes/n3")).text


async def test_a_job_on_a_silent_node_is_shown_as_waiting_with_the_reason():
    mode = spec.ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1)
    job = Service("s1", spec.ServiceSpec("report", mode=mode, at_most_one=True), runs=(Run(1, 1),))
    task = Task("t1", "s1", 1, 1, node_id="n1", iteration=1, state=TaskState.RUNNING)
    node = Node("n1", state=NodeState.DOWN, description=NodeDescription("far"))
    async with dashboard(FakeClient(job, task, node)) as (http, _, _):
        page = (await get(http, "/services/report?tab=tasks")).text
    assert "Waiting for a node" in page and "swarmpy node confirm-off far" in page


async def test_the_tasks_of_a_service_with_a_primary_check_show_their_roles():
    service = Service("s1", spec.ServiceSpec("db", mode=spec.ServiceMode(replicas=2)))
    tasks = (Task(f"t{n}", "s1", 1, n + 1, node_id="n1", state=TaskState.RUNNING, primary_claim=n) for n in (0, 1))
    async with dashboard(FakeClient(service, *tasks, Node("n1", state=NodeState.READY))) as (http, _, _):
        page = (await get(http, "/services/db?tab=tasks")).text
    assert page.index("standby") < page.index("primary")


async def test_a_rebooting_node_is_not_shown_as_down():
    away = Node("n1", state=NodeState.DOWN, reboot=NodeReboot(RebootStep.REBOOTING))
    due = Node("n2", state=NodeState.READY, description=NodeDescription("due", capabilities=(REBOOT_REQUIRED,)))
    async with dashboard(FakeClient(away, due)) as (http, _, _):
        page = (await get(http, "/nodes")).text
    assert ("Rebooting" in page, "Down" in page, "reboot required" in page) == (True, False, True)


async def test_node_page_shows_versions_and_the_progress_of_an_upgrade():
    client = FakeClient(Node("n1", description=NodeDescription("one", engine_version="0.4.7")))
    client.cluster.consensus = returning(replace(await client.cluster.consensus(1.0), upgrade="to 0.5.0, upgrading"))
    async with dashboard(client) as (http, _, _):
        page = (await get(http, "/nodes")).text
    assert ("0.4.7" in page, "to 0.5.0, upgrading" in page) == (True, True)


def test_chart_leaves_a_gap_for_unknown_values():
    history = [StatsPoint(30.0 * n, Usage(cpu_cores=cores)) for n, cores in enumerate((0.1, None, 0.0))]
    chart = draw_chart(CPU, history)
    assert (chart.line, chart.latest, chart.maximum) == ("M0.0,50.0h0M600.0,100.0h0", "0%", "20%")


def test_only_informative_update_events_are_shown():
    def node(availability):
        return NodeEvent("node", "update", "n1", attributes={"availability.new": availability})

    scaled = NodeEvent("service", "update", "s1", attributes={"replicas.old": "1", "replicas.new": "2"})
    events = [node("active"), node("drain"), node("drain"), NodeEvent("service", "update", "s1"), scaled]
    assert select_events(events).events == [scaled, node("drain")]


def test_rollback_preview_hides_text_values():
    task = spec.TaskSpec(container=spec.ContainerSpec("web:2", env=("A=b",)), limits=spec.Resources(nano_cpus=10**9))
    assert spec_changes(spec.ServiceSpec(task=task), spec.ServiceSpec()) == [
        ("image", "web:2", ""),
        ("environment A", "set", "not set"),
        ("limits CPU", "1", "0"),
    ]


async def test_alerts_page_lists_current_and_recent_alerts():
    client = FakeClient()
    client.alerts = SimpleNamespace(list=returning([]), mutes=returning([]))
    client.cluster.issues = returning([ClusterIssue("k", "critical", "node", "n1", "one", "node one is down")])
    resolved = NodeEvent("service", "alert: resolved", "s1", 1.0, {"name": "web", "message": "web keeps crashing"})
    client.recent_events = returning(([resolved], 1))
    async with dashboard(client) as (http, _, _):
        text = (await get(http, "/alerts")).text
    assert "node one is down" in text
    assert "web keeps crashing" in text


def test_cluster_of_the_host_variable_is_named_after_its_first_host():
    assert cluster_name(ContextStore({"SWARMPY_HOST": "tcp://a.test:2376,b.test"}).select()) == "a.test"
