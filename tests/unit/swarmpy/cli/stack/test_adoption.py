"""The decisions of `stack deploy --adopt`, and the guards of a first deploy against the manager's real API."""

import io
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.deploy.adopt_compose import adopted_specs
from swarmpy.deploy.adopt_compose.accepted_work import may_have_served
from swarmpy.deploy.adopt_compose.local_project import LocalProject
from swarmpy.deploy.adopt_compose.plan import plan_adoption
from swarmpy.deploy.adopt_compose.start import FirstStep, check_still_stopped, choose_project, choose_start
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.scheduler.data_locality import start_nodes
from swarmpy.manager.store.tables import SERVICE_VERSIONS
from swarmpy.model.cluster.node import Capability, Node, NodeDescription, NodeSpec
from swarmpy.model.deploys import adoption as model
from swarmpy.model.deploys.adoption import ComposeMount, DockerObject, DockerVolume, NodeSurvey, PathContents, Survey
from swarmpy.model.states import TaskState
from swarmpy.model.storage.engines import DATABASE_LABEL
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.projects import write_files
from tests.unit.swarmpy.cli.stack.test_bind_mounts import DEPLOY, shop  # noqa: F401  # a fixture

NODE = Node(id="n", spec=NodeSpec("server"), description=NodeDescription("server", capabilities=tuple(Capability)))
LAPTOP = Path.cwd()
STORED = model.Adoption("blog", "blog", "n", volumes=("blog_a", "blog_b"), copied_at=10.0)


def services(text):
    loaded = load(["-"], {}, stdin=lambda: io.StringIO(f"services: {text}"))
    return convert(loaded.document, "blog", directory=LAPTOP, environ={}).services


def container(*mounts, service="db", **fields):
    defaults = {"is_running": True, "hostname": "0123", "image": "postgres", "image_id": "sha256:1"}
    return model.ComposeContainer(service, f"old-{service}-1", service, mounts=mounts, **(defaults | fields))


def plan(text, *containers, fingerprints=(), stored=None, **observed):
    local = LocalProject("blog", services(text), LAPTOP, dict(fingerprints), has_unset_variables=True)
    return plan_adoption(local, model.ComposeProject("old", containers, **observed), NODE, stored)


def sources(found):
    return {copy.source: copy.volume for copy in found.copies.values()}


def test_volumes_are_matched_by_mount_point_then_by_name():
    volumes = {name: DockerVolume(f"/v/{name}", "old") for name in ("old_renamed", "old_shared", "old_profile")}
    volumes["f00"] = DockerVolume("/v/f00", is_anonymous=True)
    mounts = ComposeMount("/a", "", "old_renamed"), ComposeMount("/var/data", "", "f00")
    text = "{db: {image: postgres, volumes: [a:/a]}, web: {image: web, volumes: [shared:/s]}}\nvolumes: {a:, shared:}"
    found = plan(text, container(*mounts), volumes=volumes)
    copies = sources(found)
    assert copies.pop("/v/f00").startswith("blog_db-data-")
    assert copies == {"/v/old_renamed": "blog_a", "/v/old_shared": "blog_shared", "/v/old_profile": "blog_profile"}
    replicas = [(one.service, one.hostname, len(one.volumes)) for one in found.adoption.replicas]
    assert (replicas, found.errors) == ([("blog_db", "0123", 2), ("blog_web", "", 1)], [])


def test_redis_without_a_volume_has_its_own_files_copied():
    found = plan("{db: {image: redis}}", container(image="redis", own_data=("/data/dump.rdb",)))
    (copy,) = found.copies.values()
    assert (copy.source, copy.container_id, found.warnings) == ("/data", "db", [])
    assert [replica.volumes for replica in found.adoption.replicas] == [(copy.volume,)]


@pytest.mark.parametrize(
    ("source", "contents", "sent", "is_copied"),
    [
        ("./x", PathContents(fingerprints={}), None, True),
        ("./x", PathContents(fingerprints={"app.py": 4, ".env": 9, "compose.yaml": 1}), {"app.py": 4}, False),
        ("./x", PathContents(is_file=True, fingerprints={"": 5}), None, True),
        ("/srv/x", PathContents(fingerprints={"film.mkv": 4}), None, False),
        ("/srv/x", PathContents(databases=("",)), None, True),
    ],
)
def test_a_bind_mount_becomes_a_volume_if_it_has_data(source, contents, sent, is_copied):
    text = f"{{db: {{image: postgres, volumes: ['{source}:/x']}}}}"
    fingerprints = {f"{LAPTOP}/x": sent} if source == "./x" else {}
    found = plan(text, container(ComposeMount("/x", "/srv/x")), fingerprints=fingerprints, paths={"/srv/x": contents})
    (mount,) = adopted_specs.with_volumes(services(text)[0], found.adoption.paths, LAPTOP).spec.task.container.mounts
    assert (mount.source in found.copies, len(found.copies)) == (is_copied, is_copied)
    assert mount.options.get("subpath") == ("x" if contents.is_file else None)


def plan_app(mounts, contents, sent):
    """Plan for a container that has `.:/app`, and a file that has these mounts."""
    text = f"{{db: {{image: postgres, volumes: [{mounts}]}}}}\nvolumes: {{up:}}"
    old = container(ComposeMount("/app", "/srv/x"))
    return plan(text, old, fingerprints={str(LAPTOP): sent}, paths={"/srv/x": contents})


@pytest.mark.parametrize(
    ("mounts", "contents", "sent", "cause"),
    [
        ("'.:/app'", PathContents(fingerprints={"app.py": 4, "up/photo": 9}), {"app.py": 4}, "in up/photo"),
        (
            "'.:/app', ./up:/app/up",
            PathContents(fingerprints={"app.py": 4, "up/photo": 9}),
            {"app.py": 4},
            "in up/photo",
        ),
        ("'.:/app'", PathContents(fingerprints={"app.py": 3}), {"app.py": 4}, "in app.py"),
        ("'.:/app'", PathContents(databases=("a.db",), fingerprints={"a.db": 4}), None, "has a database (a.db)"),
    ],
)
def test_code_is_not_frozen_in_a_volume_unless_the_file_says_so(mounts, contents, sent, cause):
    (error,) = plan_app(mounts, contents, sent).errors
    assert cause in error
    assert "`- project:/app`" in error
    found = plan_app("up:/app", contents, sent)
    assert (sources(found), found.errors) == ({"/srv/x": "blog_up"}, [])


@pytest.mark.parametrize("name", ["up/photo", "up/"])
def test_a_new_volume_inside_a_bind_mount_gets_the_files_that_it_hides(name):
    found = plan_app("'.:/app', up:/app/up", PathContents(fingerprints={"app.py": 4, name: 9}), {"app.py": 4})
    assert (sources(found), found.errors) == ({"/srv/x/up": "blog_up"}, [])


@pytest.mark.parametrize(
    ("device", "databases", "is_copied"), [("/srv/x", (), False), ("/srv/x", ("",), True), ("/laptop/x", (), True)]
)
def test_a_volume_that_binds_a_directory_is_copied_like_that_directory(device, databases, is_copied):
    text = "{db: {image: postgres, volumes: [db:/x]}}\nvolumes: {db: {driver_opts: {type: none, o: bind, device: D}}}"
    text, old = text.replace("D", device), container(ComposeMount("/x", "", "old_db"))
    volumes = {"old_db": DockerVolume("/v/old_db", is_plain=False, device="/srv/x")}
    found = plan(text, old, volumes=volumes, paths={"/srv/x": PathContents(databases=databases)})
    (mount,) = adopted_specs.with_volumes(services(text)[0], found.adoption.paths, LAPTOP).spec.task.container.mounts
    assert (sources(found), bool(mount.driver_options)) == ({"/srv/x": "blog_db"} if is_copied else {}, not is_copied)
    (error,) = set(plan(text, old, volumes={"old_db": DockerVolume("/v/old_db")}).errors)
    assert "remove them from the file" in error


def test_a_shared_directory_is_not_split_into_two_volumes():
    text = "{db: {image: postgres, volumes: [db:/x]}, web: {image: postgres, volumes: [/srv/x:/x]}}\nvolumes: {db:}"
    old = (container(ComposeMount("/x", "/srv/x"), service=name) for name in ("db", "web"))
    (error,) = plan(text, *old, paths={"/srv/x": PathContents(databases=("",))}).errors
    assert "/srv/x would be split" in error


def test_a_database_gets_time_to_stop_and_a_lower_scale_is_named():
    old = container(), container(service="web", image="web"), container(service="web", image="web", number=2)
    found = plan("{db: {image: postgres}, web: {image: web}}", *old)
    assert [one.stop_timeout_s for one in found.adoption.containers] == [60, 10, 10]
    assert found.warnings == ["web has 2 containers, but the file asks for 1: set deploy.replicas"]


def test_later_mounts_of_an_adopted_directory_get_its_volume_wherever_the_checkout_is():
    paths = [model.AdoptedPath("./data", "/srv/blog/data", "v")]
    mounts = "./data:/a:ro, ./data/sub:/b, /srv/blog/data:/c, ./database:/d, ./data/my.conf:/e:ro"
    service = adopted_specs.with_volumes(services(f"{{db: {{image: x, volumes: [{mounts}]}}}}")[0], paths, LAPTOP)
    found = [(one.source, one.options.get("subpath")) for one in service.spec.task.container.mounts]
    assert found[:3] == [("v", None), ("v", "sub"), ("v", None)]
    assert found[3:] == [(f"{LAPTOP}/database", None), (f"{LAPTOP}/data/my.conf", None)]


@pytest.mark.parametrize(
    ("other", "error"),
    [
        (container(is_one_off=True), "one-off container"),
        (container(service="debug"), "add its --profile"),
        (container(image="postgres:15"), "runs postgres:15, but the file has postgres"),
        (container(ComposeMount("/x", "/v/x", "old_x")), "has old_x at /x, but the file does not"),
        (container(env=("PASSWORD=secret",)), "has a value for PASSWORD, and this machine has none"),
    ],
)
def test_a_project_that_the_file_does_not_describe_is_refused(other, error):
    (found,) = plan("{db: {image: postgres, environment: {PASSWORD: ''}}}", other).errors
    assert error in found
    assert "secret" not in found


def test_a_database_in_a_container_is_named_and_copied_once_the_file_has_a_volume_there():
    old = container(own_data=("/app/notes.db",))
    assert "/app/notes.db among its own files" in plan("{db: {image: postgres}}", old).errors[0]
    disposable = plan("{db: {image: postgres, x-swarmpy: {volume_affinity: prefer}}}", old)
    assert not disposable.errors and "NOT copied" in disposable.warnings[0]
    found = plan("{db: {image: postgres, volumes: [app:/app]}}\nvolumes: {app:}", old)
    assert (found.copies["blog_app"].container_id, found.warnings) == ("db", [])


def test_a_repeat_remembers_the_containers_from_before_the_interrupted_stop():
    first = plan("{db: {image: postgres}}", container(restart="always")).adoption
    stopped = container(restart="unless-stopped", is_running=False)
    assert plan("{db: {image: postgres}}", stopped, stored=first).adoption.containers == first.containers


@pytest.mark.parametrize(
    ("stored", "claimed", "has_services", "has_succeeded", "expected"),
    [
        (None, "", False, False, FirstStep.COPY),
        (replace(STORED, copied_at=0.0), "", False, False, FirstStep.COPY),
        (STORED, "blog_a blog_b", False, False, FirstStep.DEPLOY),
        (STORED, "blog_a blog_b", True, False, FirstStep.DEPLOY),
        (STORED, "blog_a blog_b", True, True, FirstStep.DONE),
        (STORED, "", False, False, FirstStep.COPY),
        (STORED, "blog_a", False, False, "blog_b is gone"),
        (None, "", True, True, "already deployed"),
    ],
)
def test_data_is_copied_again_only_if_no_task_can_have_used_a_copy(
    stored, claimed, has_services, has_succeeded, expected
):
    def choose():
        survey = Survey(claimed=frozenset(claimed.split()))
        return choose_start("blog", stored, survey, has_services=has_services, has_succeeded=has_succeeded)

    if isinstance(expected, FirstStep):
        assert choose() is expected
    else:
        with pytest.raises(SwarmError, match=expected):
            choose()


def test_a_repeat_is_refused_if_compose_has_run_since_the_copy():
    def check(started_at):
        project = model.ComposeProject("blog", (container(is_running=False, started_at=started_at),))
        check_still_stopped(STORED, project)

    check(9.0)
    with pytest.raises(SwarmError, match="both copies may have new writes"):
        check(11.0)


def test_an_adoption_is_not_done_while_its_project_runs_again():
    def choose(node_id):
        survey = Survey({node_id: NodeSurvey(projects={"blog": model.ProjectSummary(is_running=True)})})
        return choose_start("blog", STORED, survey, has_services=True, has_succeeded=True)

    assert choose("another") is FirstStep.DONE
    with pytest.raises(SwarmError, match="both copies may have new writes"):
        choose("n")


def test_a_project_on_two_nodes_needs_a_choice():
    nodes = {name: Node(id=name, spec=NodeSpec(name)) for name in "ab"}
    survey = Survey({name: NodeSurvey(projects={"blog": model.ProjectSummary(name == "a")}) for name in "ab"})
    with pytest.raises(SwarmError, match=r"a \(running\) and b \(stopped\): choose one node with --from-node"):
        choose_project(survey, nodes, ["blog"], "")
    assert choose_project(survey, nodes, ["shop", "blog"], "b") == ("blog", nodes["b"])


@pytest.mark.parametrize(
    ("keys", "task", "expected"),
    [
        ("ports: ['80:80']", {"ready": True}, True),
        ("ports: ['80:80']", {}, False),
        ("network_mode: host", {}, True),
        ("restart: always", {"ready": True, "has_listened": True}, True),
        ("restart: always", {}, False),
        ("restart: always", {"ready": True}, True),
    ],
)
def test_outside_work_is_assumed_for_whatever_was_reachable_or_may_fetch_it(keys, task, expected):
    tasks = [Task("t", "s", 1, 1, state=TaskState.RUNNING, **task)]
    assert may_have_served(services(f"{{web: {{image: x, {keys}}}}}")[0].spec, tasks, tasks) is expected


def test_a_database_that_only_its_stack_reaches_has_accepted_no_outside_work():
    tasks = [Task("t", "s", 1, 1, state=TaskState.RUNNING, ready=True, has_listened=True)]
    assert not may_have_served(services("{db: {image: postgres}}")[0].spec, tasks, tasks)
    worker = replace(services("{worker: {image: php}}")[0].spec, labels={DATABASE_LABEL: "REDIS_VERSION=6.1"})
    assert may_have_served(worker, tasks, tasks)


def test_an_adopted_image_stays_until_its_tag_moves_again():
    (service,), image = services("{web: {image: acme/web}}"), model.AdoptedImage("acme/web", "acme/web@old", "then")
    deployed = Service(id="s", spec=adopted_specs.with_image(service.spec, image.image))
    assert [adopted_specs.keeps_image(image, service, deployed, now) for now in ("then", "", "later")] == [
        True,
        True,
        False,
    ]
    assert not adopted_specs.keeps_image(image, service, None, "then")


@pytest.fixture
async def server(shop):  # noqa: F811  # the imported fixture
    """The project, with a node `c` that can be surveyed."""
    await shop.add_node("c", tuple(Capability))
    shop.write("data:/data", "/srv/db:/db", others="volumes: {data:}")
    shop.api.node_paths = dict.fromkeys("abc", ("/srv/db",))
    return shop


async def test_a_first_deploy_beside_dockers_data_is_refused_until_each_risk_is_accepted(server):
    writers, volumes = {"/srv/db": (DockerObject("old-db-1", "old"),)}, {"shop_data": DockerObject("old_data", "old")}
    server.api.surveys["c"] = NodeSurvey(writers, volumes)
    refusal = await server.run(status=1)
    assert "volumes[0]: would start empty, while Docker's volume old_data on node c has data" in refusal
    assert "volumes[1]: container old-db-1 also writes to /srv/db on node c" in refusal
    assert "swarmpy stack deploy --adopt --from-project old -c compose.yaml shop" in refusal
    assert "old_data" not in await server.run(f"{DEPLOY} --start-empty", status=1)
    assert "old-db-1" not in await server.run(f"{DEPLOY} --share-data", status=1)
    await server.run(f"{DEPLOY} --start-empty --share-data")
    assert "up to date" in await server.run()


async def test_a_node_that_does_not_respond_refuses_a_first_deploy(server):
    server.api.surveys["c"] = precondition("Docker hangs")
    assert "cannot tell what else uses it on node c: Docker hangs" in await server.run(status=1)


async def test_a_volume_that_the_swarm_has_is_not_empty(server):
    server.api.surveys["c"] = NodeSurvey({}, {"shop_data": DockerObject("shop_data")}, volumes=frozenset({"shop_data"}))
    assert "Creating service shop_web" in await server.run()


async def test_a_deployer_learns_nothing_outside_its_stack(server):
    projects = dict.fromkeys(("shop", "bank"), model.ProjectSummary())
    server.api.surveys["c"] = NodeSurvey({"/srv/db": (DockerObject("bank-db-1", "bank"),)}, projects=projects)
    await server.log_in("bind=/srv/db")
    client = server.api.connect(server.token)
    query = model.SurveyQuery("shop", ("bank",), ("/srv/db", "/etc"), {"shop_a": ("bank_a",), "bank_b": ("bank_b",)})
    assert "bank" not in repr(await client.adoptions.survey(query))
    assert server.api.queries == [model.SurveyQuery("shop", ("shop",), ("/srv/db",), {"shop_a": ("shop_a",)})]
    with pytest.raises(SwarmError) as raised:
        await client.adoptions.store(STORED)
    assert raised.value.code is Code.PERMISSION_DENIED


async def test_an_interrupted_adoption_blocks_a_deploy_and_a_finished_one_replaces_its_directory(server):
    write_files(server.root, {"data/PG_VERSION": "15"})
    server.write("./data:/data")
    adoptions, path = server.api.admin.adoptions, model.AdoptedPath("./data", "/srv/shop/data", "shop_v")
    stored = await adoptions.store(model.Adoption("shop", "shop", "c", paths=(path,)))
    assert "the adoption of the Compose project shop was interrupted" in await server.run(status=1)
    await adoptions.store(replace(stored, copied_at=1.0))
    with pytest.raises(SwarmError) as raised:
        await adoptions.store(stored)
    assert raised.value.code is Code.OUT_OF_SEQUENCE
    await server.run()
    assert server.binds() == ["shop_v"]


async def test_a_service_is_sent_to_the_nodes_that_have_its_directory(shop):  # noqa: F811  # the imported fixture
    shop.write("./data:/data")
    shop.api.node_paths = {"b": [f"{shop.root}/data"]}
    await shop.run()
    view = shop.api.store.view()
    (version,) = view.all(SERVICE_VERSIONS)
    assert start_nodes(view, version) == {"b"}


async def test_the_edit_for_a_data_directory_says_how_to_fill_the_volume(shop):  # noqa: F811  # the imported fixture
    write_files(shop.root, {"data/PG_VERSION": "15"})
    shop.write("./data:/data")
    assert "fill it first with `swarmpy volume import --node NODE shop_data ./data`" in await shop.run(status=1)
