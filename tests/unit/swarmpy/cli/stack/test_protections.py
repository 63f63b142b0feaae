"""A deploy neither drops a protection that the file asks for, nor sends a secret where the file does not."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.policy.quotes import NOT_QUOTED, QuoteMasker, masked_lines
from swarmpy.manager.store.tables import CLUSTERS, NETWORKS, NODES, SERVICES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.task import Task, TaskStatus
from swarmpy.reasons import Reason
from tests.support.store import put


async def refusal(project, command="deploy -d"):
    revision = project.api.store.revision
    error = (await project.run(f"stack {command} --resolve-image never shop", status=1)).err
    assert project.api.store.revision == revision
    return error


@pytest.mark.parametrize(
    ("web", "fix"),
    [
        ("x-swarmy: {backup: {}}", "spell it x-swarmpy"),
        ("deploy: {x-swarmpy: {backup: {}}}", "put it directly below the service"),
    ],
)
async def test_a_near_miss_of_the_extension_with_its_settings_is_refused(project, web, fix):
    project.write(f"services: {{web: {{image: web, {web}}}}}")
    assert f"would be ignored, with its settings: {fix}" in await refusal(project)


async def test_other_extension_keys_stay_free(project):
    project.write(
        "x-swarmpy-notes: {backup: daily}\nservices: {web: {image: web, x-swarm: {a: 1}, x-swarmpy-off: {backup: 1}}}"
    )
    await project.deploy()


NETWORK = "services: {web: {image: web, networks: [back]}}\nnetworks: {back: {%s}}"
ENCRYPTED = "driver_opts: {encrypted: ''}"


@pytest.mark.parametrize("command", ["deploy -d", "plan"])
@pytest.mark.parametrize(("setting", "word"), [("internal: true", "internal"), (ENCRYPTED, "encrypted")])
async def test_an_existing_network_gets_a_protection_only_under_a_new_name(project, command, setting, word):
    project.write(NETWORK % "")
    await project.deploy()
    project.write(NETWORK % setting)
    assert f"cannot become {word}: give it `name: shop_back_{word}`" in await refusal(project, command)
    project.write(NETWORK % f"{setting}, name: shop_back_{word}")
    await project.deploy()
    [joined] = project.specs["shop_web"].task.networks
    spec = project.api.store.view().get(NETWORKS, joined.target).spec
    assert spec.internal if word == "internal" else spec.is_encrypted


async def test_the_mesh_encrypts_an_existing_network(project):
    def add_mesh(tx):
        cluster = get_cluster(tx)
        tx.update(CLUSTERS, replace(cluster, spec=replace(cluster.spec, mesh=MeshSpec("10.99.0.0/16"))))

    project.write(NETWORK % "")
    await project.deploy()
    await project.api.store.update(add_mesh)
    project.write(NETWORK % ENCRYPTED)
    assert "network" not in (await project.deploy()).err


@pytest.mark.parametrize("web", ["env_file: app.env", "environment: {KEY: ''}"])
async def test_a_blank_variable_is_refused_only_while_it_is_deployed_with_the_shells_value(project, web):
    project.shell.environ["KEY"] = "of the bucket"
    project.write("KEY=\n", "app.env")
    blank, passed = (f"services: {{web: {{image: web, {keys}}}}}" for keys in (web, "environment: [KEY]"))
    project.write(blank)
    await project.deploy()
    assert project.specs["shop_web"].task.container.env == ("KEY=",)
    project.write(passed)
    await project.deploy()
    project.write(blank)
    error = await refusal(project)
    assert "write `KEY` without `=`" in error and "`unset KEY`" in error and "of the bucket" not in error
    del project.shell.environ["KEY"]
    await project.deploy()
    assert project.specs["shop_web"].task.container.env == ("KEY=",)


async def test_passwords_in_arguments_and_configs_are_masked_in_quotes(project):
    web = "image: web, command: [passenger, start, --db-password, hunter22], configs: [app]"
    project.write(f"services: {{web: {{{web}}}}}\nconfigs: {{app: {{content: 'smtp_pass = letmein1'}}}}")
    await project.deploy()
    view = project.api.store.view()
    [service] = view.all(SERVICES)
    quoted = masked_lines(view, Task("t", service.id, 1, 1), ["cannot start: --db-password hunter22, letmein1"])
    assert quoted == ("cannot start: --db-password <hidden>, <hidden>",)


@pytest.mark.parametrize("mount", ["volumes: ['./app:/app:ro']", "configs: [app]"])
@pytest.mark.parametrize(
    ("padding", "count", "expected"),
    [("# padding\n", 100, "bad <hidden>"), ("# padding\n", 30_000, NOT_QUOTED), ("\0", 1, NOT_QUOTED)],
)
async def test_output_that_cannot_be_masked_is_not_quoted(project, mount, padding, count, expected):
    await put(project.api.store, NODES, Node(id="a", description=NodeDescription("a"), state=NodeState.READY))
    (project.directory / "app").mkdir()
    project.write(padding * count + "password = letmein1", "app/settings")
    project.write(f"services: {{web: {{image: web, {mount}}}}}\nconfigs: {{app: {{file: app/settings}}}}")
    await project.deploy()
    view = project.api.store.view()
    [service] = view.all(SERVICES)
    task, quotes = Task("t", service.id, 1, 1), QuoteMasker()
    assert masked_lines(view, task, ["bad letmein1"]) == (expected,)
    assert masked_lines(view, task, ["Traceback"], for_log_reader=True) == ("Traceback",)
    failed = TaskStatus(state=TaskState.FAILED, error="exited with code 1: bad letmein1", exit_code=1)
    assert quotes.mask_status(view, task, failed).error == f"exited with code 1: {expected}"
    checked = TaskStatus(state=TaskState.RUNNING, not_ready_reason="bad letmein1", reason=Reason.NOT_HEALTHY_YET.value)
    assert quotes.mask_status(view, task, checked).not_ready_reason == expected
    probed = TaskStatus(state=TaskState.RUNNING, not_ready_reason="GET /: status 500")
    assert quotes.mask_status(view, task, probed) == probed
