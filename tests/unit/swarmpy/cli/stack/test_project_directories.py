"""A writable project directory is a local volume in every prediction of a deploy, and the paths below it share it."""

import json
import shutil

import pytest
from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.deploy.packing.project_volumes import project_volume_name
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model import features
from swarmpy.model.cluster.node import ManagerStatus
from swarmpy.model.spec.payloads import archives
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL
from tests.support.builders import commit_all
from tests.support.projects import write_files
from tests.support.store import put
from tests.unit.swarmpy.cli.stack import test_project_volumes
from tests.unit.swarmpy.cli.stack.test_bind_mounts import DEPLOY, PLAN
from tests.unit.swarmpy.cli.stack.test_directories import labels, run_on

shop = test_project_volumes.shop
PORTS = "ports: ['80:80']"
HINT = "waits for it (mount ./src with :ro if no task writes there)"
CANARY = f"{PORTS}\n    x-swarmpy: {{update: {{canary: 1}}}}"
PLUGINS = project_volume_name("shop", "./plugins")
SQLITE = b"SQLite format 3\0rows"


def nginx(entry, keys=""):
    return f"  nginx: {{image: nginx, volumes: ['{entry}'], {keys}}}"


async def table(shop, status=2):
    """Return each service's failover and update from a plan."""
    out = await shop.run(f"{PLAN} --format json", status=status)
    rows = json.loads(out[out.index("{") :])["Services"]
    return {row["Name"].removeprefix("shop_"): (row["Failover"], row["Update"].partition(";")[0]) for row in rows}


def roots(shop, name="shop_web"):
    return {found.target: found.root for found in shop.service(name).sent_directories if found.is_held}


def sent_files(shop, name):
    return set(shop.files(f"shop_{name}"))


@pytest.mark.parametrize(
    ("entry", "extra", "row"),
    [
        ("./src:/app", "", (HINT, "with a short stop")),
        ("./src:/app", "scale: 3", (HINT, "with a short stop of each replica")),
        ("./src:/app", "x-swarmpy: {backup: {schedule: '@daily'}}", ("waits for it", "with a short stop")),
        ("./src:/app", "x-swarmpy: {volume_affinity: none}", ("moves without its local data", "with a short stop")),
        ("./src:/app:ro", "scale: 3", ("moves", "without a stop")),
        ("./src/app.py:/app.py", "scale: 3", ("moves", "without a stop")),
        ("./src/app.py:/app.py", "x-swarmpy: {backup: {schedule: '@daily'}}", ("waits for it", "with a short stop")),
    ],
)
async def test_the_first_plan_has_the_row_that_stays_true(shop, entry, extra, row):
    shop.write(entry, extra=f"{PORTS}\n    {extra}")
    assert await table(shop) == {"web": row}
    out = await shop.run(f"{DEPLOY} --strict")
    assert "Warning" not in out or "backup" in extra  # the swarm has no backup target
    assert bool(roots(shop)) == (row[1] != "without a stop")
    assert await table(shop, status=0) == {"web": row}


async def test_the_table_names_ro_only_while_it_would_free_the_service(shop):
    shop.write("./src:/app", others=nginx("./src:/www:ro"))
    assert [failover for failover, _ in (await table(shop)).values()] == [HINT, HINT]
    await shop.run()
    web = shop.service()
    assert labels(shop, GROUP_LABEL) == {web.sent_directories[0].volume("shop")}

    shop.write("./src:/app:ro", others=nginx("./src:/www:ro"))
    assert [failover for failover, _ in (await table(shop)).values()] == ["moves", "moves"]
    shop.write("./src:/app", "./data:/data", others=nginx("./src:/www:ro"))
    assert (await table(shop))["web"][0] == "waits for it (shares ./src)"

    written = replace(web.sent_directories[0], written={"a": "/app/photo.jpg"})
    await put(shop.api.store, SERVICES, replace(web, sent_directories=(written,)))
    shop.write("./src:/app", others=nginx("./src:/www:ro"))
    assert {failover for failover, _ in (await table(shop, status=0)).values()} == {"waits for it (shares ./src)"}


async def test_constraints_that_would_split_a_directory_are_refused(shop):
    pinned = "deploy: {placement: {constraints: [node.id==%s]}}"
    shop.write("./src:/app", extra=pinned % "a", others=nginx("./src:/www:ro", pinned % "b"))
    assert "their constraints keep them on different nodes" in await shop.run(status=1)
    shop.write("./src:/app:ro", extra=pinned % "a", others=nginx("./src:/www:ro", pinned % "b"))
    await shop.run(f"{DEPLOY} --strict")


async def test_replicas_on_several_nodes_are_not_gathered_unasked(shop):
    shop.write("./src:/app:ro", extra="scale: 2")
    await shop.run()
    await run_on(shop, "shop_web", "ab")
    shop.write("./src:/app", extra="scale: 2")
    error = await shop.run(PLAN, status=1)
    assert "runs on 2 nodes" in error and "`:ro`" in error and "node.hostname==a" in error
    shop.write("./src:/app", extra="deploy: {replicas: 2, placement: {constraints: [node.hostname==a]}}")
    await shop.run(f"{DEPLOY} --strict")


@pytest.mark.parametrize("mode", ["", ":ro"])
async def test_the_plan_says_when_running_tasks_get_new_files(shop, mode):
    await shop.deploy(f"./src:/app{mode}")
    write_files(shop.root, {"src/app.py": "new code"})
    assert ("running tasks see the new files in /app at once" in await shop.run(PLAN, status=2)) == (not mode)


async def test_a_canary_with_its_own_files_is_refused_before_any_change(shop):
    await shop.deploy("./src:/app", extra=CANARY)
    await shop.deploy("./src:/app", extra=f"{CANARY}\n    environment: [A=1]")
    write_files(shop.root, {"src/app.py": "new code"})
    before = shop.secrets()
    for line in (PLAN, DEPLOY):
        error = await shop.run(line, status=1)
        assert "compose.yaml:5: services.web.volumes[0]: " in error and "add `:ro`" in error
    assert shop.secrets() == before
    await shop.deploy("./src:/app:ro", extra=CANARY)


@pytest.mark.parametrize("mode", [":ro", ""])
@pytest.mark.parametrize("state", ["missing", "empty", "placeholder"])
async def test_a_subdirectory_of_a_writable_upload_shares_its_data(shop, state, mode):
    write_files(shop.root, {".gitignore": "var/media/*\n!.gitkeep\n"})
    write_files(shop.root, {"var/media/.gitkeep": ""} if state == "placeholder" else {})
    if state == "empty":
        (shop.root / "var/media").mkdir(parents=True)
    shop.write(".:/app", others=nginx(f"./var/media:/media{mode}"))
    commit_all(shop.root)
    out = await shop.run(f"{DEPLOY} --strict")
    assert "waits for it (shares the project directory)" in out and ":ro" not in out
    assert "Warning" not in out and "./var/media has no files to send, so it has what tasks write" in out
    assert (roots(shop), roots(shop, "shop_nginx"), shop.mounts()) == ({"/app": "."}, {"/media": "."}, {})
    assert len(labels(shop, GROUP_LABEL) - {None}) == 1

    write_files(shop.root, {"var/media/laptop.jpg": "photo"})
    for chosen in ("", " nginx"):
        out = await shop.run(f"{PLAN} --strict{chosen}")
        assert "Warning" not in out and "and not this machine's files there, such as laptop.jpg" in out


async def test_a_first_partial_deploy_shares_a_subdirectory_too(shop):
    shop.write(".:/app", others=nginx("./media:/media:ro"))
    commit_all(shop.root)
    await shop.run(f"{DEPLOY} nginx")
    assert roots(shop, "shop_nginx") == {"/media": "."}


async def test_a_writer_shares_a_subdirectory_without_its_untracked_files_and_keeps_it(shop):
    write_files(shop.root, {".gitignore": "media\n", "media/laptop.jpg": "photo"})
    shop.write(".:/app", others=nginx("./media:/media"))
    commit_all(shop.root)
    await shop.run()
    assert (roots(shop, "shop_nginx"), sent_files(shop, "nginx")) == ({"/media": "."}, set())
    before = shop.service("shop_nginx").spec.task
    await shop.deploy(others=nginx("./media:/media"))
    assert (shop.service("shop_nginx").spec.task, roots(shop, "shop_nginx")) == (before, {"/media": "."})


async def test_read_only_files_below_a_writable_upload_stay_with_the_version(shop):
    write_files(shop.root, {".gitignore": "certs\n", "certs/key.pem": "key"})
    others = "  nginx: {image: nginx, volumes: ['./certs:/certs:ro', './src/app.py:/app.py:ro']}"
    shop.write(".:/app", others=others)
    commit_all(shop.root)
    assert "./certs gets this machine's files: if it needs what tasks write" in await shop.run()
    assert (roots(shop, "shop_nginx"), sent_files(shop, "nginx")) == ({}, {"/certs/key.pem", "/app.py"})
    assert "gets this machine's files" not in await shop.run()
    shutil.rmtree(shop.root / "certs")
    assert "does not exist on this machine" in await shop.run(status=1)
    shop.write(".:/app", others=nginx("./nginx.conf:/etc/nginx/nginx.conf:ro"))
    assert "does not exist on this machine" in await shop.run(status=1)


async def test_a_database_below_a_writable_upload_keeps_its_own_volume(shop):
    await shop.deploy(".:/app", others="  db: {image: 'mysql:8', volumes: ['./rows:/var/lib/mysql']}")
    assert (shop.mounts(), shop.mounts("shop_db")) == ({}, {"/var/lib/mysql": project_volume_name("shop", "./rows")})


async def test_a_subdirectory_of_a_nodes_directory_is_not_sent(shop):
    shop.api.node_paths = dict.fromkeys("ab", (str(shop.root),))
    await shop.deploy(".:/app", others=nginx("./media:/media"))
    assert shop.mounts("shop_nginx") == {"/media": project_volume_name("shop", "./media")}


@pytest.mark.parametrize("inner", ["", "/more"])
async def test_tracked_files_are_merged_into_an_existing_volume(shop, inner):
    path, others = f"plugins{inner}", nginx("./plugins:/all")
    write_files(shop.root, {f"{path}/.gitkeep": ""})
    commit_all(shop.root)
    await shop.deploy(f"./{path}:/p", others=others)
    data = {"app.db": SQLITE, "app.db-wal": "log", "pg/PG_VERSION": "17", "pg/base/1": "rows"}
    write_files(shop.root / path, {"seo.py": "code", **data})
    commit_all(shop.root)
    write_files(shop.root / path, {"upload.jpg": "photo"})
    await shop.run()
    assert (shop.mounts(), shop.files()) == ({"/p": f"{PLUGINS}{inner}"}, {"/p/seo.py": b"code"})
    await shop.run(PLAN)

    shutil.rmtree(shop.root / "plugins")
    commit_all(shop.root)
    assert "Warning" not in await shop.run()
    assert (shop.mounts(), shop.files()) == ({"/p": f"{PLUGINS}{inner}"}, {})
    assert list(archives(shop.service().spec.task.container)) == ["/p"]
    await shop.run(PLAN)


async def test_merged_files_are_not_removed_by_a_deploy_from_outside_git(shop):
    await shop.deploy("./plugins:/p")
    write_files(shop.root, {"plugins/seo.py": "code"})
    commit_all(shop.root)
    assert "Warning" not in await shop.run()
    shutil.rmtree(shop.root / ".git")
    assert "volumes[0]: cannot send ./plugins: it is outside any Git repository" in await shop.run(status=1)


async def test_files_are_merged_into_a_volume_only_after_the_upgrade(shop):
    await shop.set_cluster(feature_level=features.LAST_LEVEL)
    await shop.deploy("./plugins:/p")
    write_files(shop.root, {"plugins/seo.py": "code"})
    commit_all(shop.root)
    assert "hides this machine's files there, such as seo.py" in await shop.run()
    assert shop.files() == {}


async def test_changed_files_are_refused_before_any_change_until_the_upgrade_is_finalized(shop):
    await shop.set_cluster(feature_level=features.LAST_LEVEL)
    await shop.deploy("./src:/app")
    node = next(iter(shop.api.store.view().all(NODES)))
    upgraded = replace(node.description, engine_version=__version__)
    await put(shop.api.store, NODES, replace(node, manager=ManagerStatus(raft_id=1), description=upgraded))
    write_files(shop.root, {"src/app.py": "new code"})
    before = shop.secrets()
    assert "`swarmpy swarm upgrade --finalize`" in await shop.run(status=1) and shop.secrets() == before
    await shop.set_cluster(feature_level=features.LEVEL)
    await shop.run()
