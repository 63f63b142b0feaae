"""What deploys and other clients are told about shared and hidden data, against the manager's real API."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS, VOLUME_CLAIMS
from swarmpy.manager.volumes.image_volumes import record_image_volumes
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import UpdateOrder
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, LOCAL_PATHS_LABEL, START_NODES_LABEL
from swarmpy.model.storage.volume_claim import VolumeClaim, claim_id
from swarmpy.model.workload.service import version_id
from tests.support.api import expect_error
from tests.support.projects import write_files
from tests.support.store import put
from tests.unit.swarmpy.cli.stack import test_bind_mounts
from tests.unit.swarmpy.cli.stack.test_bind_mounts import DEPLOY, PLAN
from tests.unit.swarmpy.cli.stack.test_directories import labels, prepare, run_on

shop = test_bind_mounts.shop
CREATE, UPDATE = (f"service {verb} -d --no-resolve-image" for verb in ("create", "update"))
DATA = "/var/lib/postgresql/data"


def write(shop, *services):
    lines = "".join(f"  {service}\n" for service in services)
    write_files(shop.root, {"compose.yaml": f"services:\n{lines}volumes: {{data: }}\n"})


def pinned(name, mount, node):
    return f"{name}: {{image: {name}, volumes: ['{mount}'], deploy: {{placement: {{constraints: [node.id=={node}]}}}}}}"


async def claim(shop, name, source, node="a", slot=1):
    is_local = source.startswith("/")
    row = VolumeClaim(claim_id(name, slot, node, source), name, slot, source, node, node, is_local=is_local)
    await put(shop.api.store, VOLUME_CLAIMS, row)


@pytest.mark.parametrize(("source", "shown"), [("data", "shop_data"), ("/srv/up", "/srv/up")])
async def test_the_plan_says_what_gathered_replicas_mean_for_failover(shop, source, shown):
    await prepare(shop)
    write(shop, f"web: {{image: web, volumes: ['{source}:/data'], deploy: {{replicas: 2}}}}")
    out = await shop.run(f"{PLAN} --strict", status=2)
    assert f"waits for it (all replicas share {shown})" in out and "Note: all 2 replicas of shop_web run on one" in out
    assert "Warning" not in await shop.run(f"{DEPLOY} --strict")
    assert "Note" not in await shop.run(DEPLOY)
    await run_on(shop, "shop_web", "ab")
    for slot, node in enumerate("ab", 1):
        await claim(shop, "shop_web", shown, node, slot)
    assert "moves without its local data" in await shop.run(PLAN)


async def test_a_preference_for_nodes_is_kept(shop):
    await prepare(shop)
    write(shop, "web: {image: web, deploy: {placement: {preferences: [{spread: node.id}]}}}")
    await shop.run(f"{DEPLOY} --strict")
    assert shop.service().spec.task.placement.preferences == ("spread=node.id",)


@pytest.mark.parametrize("options", ["", ",volume-opt=type=nfs,volume-opt=device=:/db"])
async def test_database_replicas_on_the_same_files_are_refused_with_the_edit(shop, options):
    await prepare(shop)
    line = f"{CREATE} --name db --replicas 3 --mount src=SOURCE,dst={DATA}{options} postgres:17"
    assert "`db-{{.Task.Slot}}`" in await shop.run(line.replace("SOURCE", "db"), status=1)
    await shop.run(line.replace("SOURCE", "db-{{.Task.Slot}}"))


async def test_a_deploy_of_database_replicas_needs_a_node_for_each(shop):
    await prepare(shop)
    service = "db: {image: 'redis:7', volumes: ['data:/data'], deploy: {replicas: 2, placement: {LIMIT}}}"
    write(shop, service.replace("LIMIT", ""))
    assert "`max_replicas_per_node: 1`" in await shop.run(status=1)
    write(shop, service.replace("LIMIT", "max_replicas_per_node: 1"))
    await shop.run()


@pytest.mark.parametrize(
    ("arguments", "status"), [("redis:7", 0), ("--mount src=data,dst=/data redis:7", 1), ("influxdb:2", 1)]
)
async def test_a_redis_without_a_named_volume_can_be_scaled_outside_a_stack(shop, arguments, status):
    await prepare(shop)
    await shop.run(f"{CREATE} --name db {arguments}")
    await report_image_volume(shop)
    assert ("is a database" in await shop.run("service scale -d db=3", status=status)) == bool(status)


SPREAD = "web: {image: web, volumes: [%s], deploy: {replicas: 2, placement: {constraints: [%s]}}, x-swarmpy: {%s}}"


@pytest.mark.parametrize(
    ("before", "after", "others"),
    [
        ("", "'data:/data'", ()),
        ("'/srv/up:/data:ro'", "'/srv/up:/data'", ()),
        ("", "'data:/data:ro'", ("app: {image: app, volumes: ['data:/data']}",)),
        ("'data:/data:ro'", "'data:/data:ro'", ("app: {image: app, volumes: ['data:/data']}",)),
    ],
)
async def test_a_deploy_that_would_gather_running_replicas_is_refused_with_both_edits(shop, before, after, others):
    await prepare(shop)
    write(shop, SPREAD % (before, "", ""))
    await shop.run()
    await run_on(shop, "shop_web", "ab")
    write(shop, SPREAD % (after, "", ""), *others)
    out = await shop.run(status=1)
    assert "would move all its replicas to one" in out and ("`:ro`" in out) == (not others)
    assert "`x-swarmpy.volume_affinity: none`" in out and "`node.hostname==a`" in out
    for edit in (("", "volume_affinity: none"), ("node.hostname==a", "")):
        write(shop, SPREAD % (after, *edit), *others)
        await shop.run(PLAN, status=2)


@pytest.mark.parametrize(("mount", "nodes"), [("data:/data", "aa"), ("data:/app/logs", "ab"), ("/mnt/nfs:/data", "ab")])
async def test_a_mount_that_gathers_no_running_replicas_is_accepted(shop, mount, nodes):
    await prepare(shop)
    write(shop, SPREAD % ("", "", ""))
    await shop.run()
    await run_on(shop, "shop_web", nodes)
    write(shop, SPREAD % (f"'{mount}'", "", ""))
    await shop.run(f"{DEPLOY} --strict")


async def test_the_managers_refuse_to_gather_running_replicas_for_any_client(shop):
    await prepare(shop)
    await shop.run(f"{CREATE} --name web --replicas 2 --mount src=site,dst=/site,ro web")
    await run_on(shop, "web", "ab")
    line, refusal = f"{UPDATE} --mount-add src=data,dst=/data", "service web runs on 2 nodes"
    assert refusal in await shop.run(f"{line} web", status=1)
    assert refusal in await shop.run(f"{CREATE} --name app --mount src=site,dst=/site app", status=1)
    await shop.run(f"{line} --constraint-add node.hostname==a web")
    await shop.run("service scale -d web=3")


async def test_the_plan_says_that_a_service_follows_another_stacks_data(shop):
    await prepare(shop)
    await shop.run(f"{CREATE} --name blog_app --label {STACK_LABEL}=blog --mount type=bind,src=/srv/up,dst=/a app")
    await claim(shop, "blog_app", "/srv/up")
    write(shop, "web: {image: web, volumes: ['/srv/up:/a:ro']}")
    assert "waits for it (follows /srv/up)" in await shop.run(f"{PLAN} --strict", status=2)


async def test_nested_paths_form_a_group(shop):
    await prepare(shop)
    shop.api.local_paths = {"/srv/up", "/srv/up/media"}
    shop.api.node_paths = dict.fromkeys("ab", tuple(shop.api.local_paths))
    write(shop, "web: {image: web, volumes: ['/srv/up:/a']}", "nginx: {image: nginx, volumes: ['/srv/up/media:/a:ro']}")
    await shop.run(f"{DEPLOY} --strict")
    assert labels(shop, GROUP_LABEL) == {"/srv/up,/srv/up/media"}


async def test_a_primary_and_its_standby_each_have_their_own_directory(shop):
    await prepare(shop)
    write(shop, pinned("primary", "/srv/up:/data", "a"), pinned("standby", "/srv/up:/data", "b"))
    assert "shares" not in await shop.run(f"{DEPLOY} --strict")
    assert labels(shop, GROUP_LABEL) == {None}


@pytest.mark.parametrize(
    ("target", "is_used", "status"), [("/data", False, 1), ("/data", True, 0), ("/logs", False, 0)]
)
async def test_constraints_that_would_split_a_new_volume_are_refused(shop, target, is_used, status):
    await prepare(shop)
    if is_used:
        await claim(shop, "shop_one", "shop_data")
    write(shop, pinned("one", f"data:{target}", "a"), pinned("two", f"data:{target}", "b"))
    assert ("their constraints keep them on different nodes" in await shop.run(status=status)) == bool(status)


async def test_the_managers_refuse_to_split_a_volume_for_any_client(shop):
    await prepare(shop)
    line = f"{CREATE} --mount src=data,dst=/data"
    await shop.run(f"{line} --name one --constraint node.id==a web")
    assert "shares volume data with one" in await shop.run(f"{line} --name two --constraint node.id==b web", status=1)
    await claim(shop, "two", "data", "b")
    await shop.run(f"{line} --name two --constraint node.id==b web")


async def test_the_managers_find_the_node_with_the_replicas_directory(shop):
    await prepare(shop, "b")
    assert "run on one node" in await shop.run(
        f"{CREATE} --name web --replicas 2 --mount type=bind,src=/srv/up,dst=/a web"
    )
    await shop.run(f"{UPDATE} --image web:2 web")
    assert (labels(shop, LOCAL_PATHS_LABEL), labels(shop, START_NODES_LABEL)) == ({"/srv/up"}, {"b"})
    await shop.run(f"{UPDATE} --mount-add type=bind,src=/mnt/nfs,dst=/a web")
    assert shop.service("web").spec.labels == {}


@pytest.mark.parametrize("stack", ["", f"--label {STACK_LABEL}=shop"])
@pytest.mark.parametrize(("empty", "status"), [(["/srv/bd"], 1), ([], 0)])
async def test_the_managers_refuse_an_empty_directory_in_place_of_data(shop, stack, empty, status):
    await prepare(shop)
    shop.api.node_paths, shop.api.empty_paths = {"a": ("/srv/db", "/srv/bd")}, {"a": empty}
    await shop.run(f"{CREATE} --name shop_db {stack} --mount type=bind,src=/srv/db,dst=/data db")
    await claim(shop, "shop_db", "/srv/db")
    out = await shop.run(f"{UPDATE} --mount-add type=bind,src=/srv/bd,dst=/data shop_db", status=status)
    assert ("the empty directory /srv/bd" in out) == bool(status)


async def report_image_volume(shop):
    await run_on(shop, "db", "a")
    await shop.api.store.update(lambda tx: record_image_volumes("a", "db.1", ["/data"], tx))
    service = shop.service("db")
    version = shop.api.store.view().get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    assert version.task == service.effective_spec.task
    return version.task.container.mounts[-1]


@pytest.mark.parametrize("mount", ["", "--mount dst=/data"])
async def test_a_service_outside_a_stack_keeps_its_image_volume_until_it_is_removed(shop, mount):
    await prepare(shop)
    await shop.run(f"{CREATE} --name db {mount} db")
    first = await report_image_volume(shop)
    await claim(shop, "db", first.source)
    await shop.run(f"{UPDATE} --image db:2 db")
    assert shop.service("db").effective_spec.task.container.mounts[-1] == first and STACK_LABEL not in first.labels

    out = await shop.run(f"{UPDATE} --mount-add src=new,dst=/data db", status=1)
    assert f"use `--mount-add type=volume,src={first.source},dst=/data`" in out
    spec = replace(shop.service("db").spec, labels={STACK_LABEL: "shop"})
    error = await expect_error(shop.api.admin.services.update(shop.service("db"), spec))
    assert ("its data is in" if mount else "would lose its image volumes") in error.message
    await shop.run(f"{UPDATE} --mount-add type=volume,src={first.source},dst=/data db")

    await shop.run("service rm db")
    await shop.api.store.update(lambda tx: tx.delete(TASKS, "db.1"))
    await shop.run(f"{CREATE} --name db {mount} db")
    assert (await report_image_volume(shop)).source != first.source


@pytest.mark.parametrize("inherited", ["deploy: {update_config: {order: start-first}}", "CANARY"])
async def test_a_database_is_never_updated_beside_itself(shop, inherited):
    await prepare(shop)
    inherited = inherited.replace("CANARY", "ports: ['6379'], x-swarmpy: {update: {canary: 1}}")
    write(shop, f"db: {{image: 'redis:7', {inherited}}}", f"web: {{image: web, {inherited.replace('6379', '80')}}}")
    assert "Note: shop_db is a database, so it is updated with stop-first" in await shop.run()
    db, web = (shop.service(name).spec for name in ("shop_db", "shop_web"))
    assert [spec.update.order is UpdateOrder.START_FIRST or spec.release.has_canary for spec in (db, web)] == [
        False,
        True,
    ]
    await shop.run(PLAN)


async def test_new_data_directories_get_one_note_that_replaces_nothing(shop):
    await prepare(shop)
    shop.write("./one:/one", "./two:/two")
    out = await shop.run()
    assert out.count("Note: ") == 1 and "./one and ./two become empty volumes" in out
    assert "swarmpy service cp" in out and "volume import" not in out


async def test_a_second_stack_does_not_silently_get_its_own_volume_for_an_outside_path(shop):
    await prepare(shop)
    shop.write("../media:/media")
    await shop.run()
    blog = DEPLOY.replace("shop", "blog")
    assert "while stack shop has the volume shop_dir-media-" in await shop.run(blog, status=1)
    await shop.run(blog.replace("deploy", "deploy --start-empty"))


async def test_missing_init_scripts_are_refused(shop):
    await prepare(shop)
    shop.write("./init:/docker-entrypoint-initdb.d")
    out = await shop.run(status=1)
    assert "would start without its init scripts" in out and "To keep data there" not in out


async def test_the_advice_for_a_missing_database_file_mounts_a_directory(shop):
    await prepare(shop)
    shop.write("./data/app.db:/database/app.db")
    out = await shop.run(status=1)
    assert ":/database/app.db`" not in out and "create it" not in out and "/app.db." in out


@pytest.mark.parametrize(("node", "status"), [("a", 1), ("b", 0)])
async def test_a_service_may_return_to_its_own_copy_of_a_split_volume(shop, node, status):
    await prepare(shop)
    write(shop, pinned("web", "data:/data", "a"))
    await shop.run()
    await claim(shop, "shop_worker", "shop_data", node)
    write(shop, pinned("web", "data:/data", "a"), pinned("worker", "data:/data", "b"))
    assert ("keep them on different nodes" in await shop.run(status=status)) == bool(status)


@pytest.mark.parametrize(("backup", "status"), [("{}", 1), ("{include: [/up]}", 0), ("{exclude: [/srv/up]}", 0)])
async def test_a_large_directory_joins_the_backups_only_by_name(shop, backup, status):
    await prepare(shop)
    shop.api.large_paths = {"/srv/up"}
    write(shop, f"web: {{image: web, volumes: ['/srv/up:/up', 'data:/d'], x-swarmpy: {{backup: {backup}}}}}")
    assert ("include: [/srv/up]" in await shop.run(DEPLOY, status=status)) == bool(status)


async def test_a_directory_that_has_grown_blocks_no_deploy_or_update(shop):
    await prepare(shop)
    for image in ("web:1", "web:2"):
        write(shop, f"web: {{image: '{image}', volumes: ['/srv/up:/up'], x-swarmpy: {{backup: {{}}}}}}")
        await shop.run(DEPLOY)
        shop.api.large_paths = {"/srv/up"}
    await shop.run(f"{UPDATE} --env-add A=1 shop_web")
    added = f"{CREATE} --name other --backup-schedule @daily --mount type=bind,src=/srv/up,dst=/up web"
    assert "include: [/srv/up]" in await shop.run(added, status=1)
