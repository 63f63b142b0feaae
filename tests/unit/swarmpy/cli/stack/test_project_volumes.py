"""A writable `./data` becomes a volume, and no edit hides the data of a deployed service."""

import re

import pytest
from msgspec.structs import replace

from swarmpy.deploy.packing.project_volumes import project_volume_name
from swarmpy.errors import precondition
from swarmpy.manager.store.tables import ADOPTIONS, CLUSTERS, NODES, SERVICES, VOLUME_CLAIMS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.node import Capability
from swarmpy.model.deploys.adoption import AdoptedPath, Adoption, NodeSurvey, ProjectSummary
from swarmpy.model.states import Availability, Defaults, NodeState
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.services.shared_volumes import START_NODES_LABEL
from swarmpy.model.storage.volume_claim import VolumeClaim, claim_id
from tests.support.builders import commit_all
from tests.support.projects import write_files
from tests.support.store import put
from tests.support.users import access_api
from tests.unit.swarmpy.cli.stack.test_bind_mounts import DEPLOY, PLAN, Shop

DATA = project_volume_name("shop", "./data")
MOVED = DEPLOY.replace("compose.yaml", "deploy/compose.yaml")
BOUND = "{driver_opts: {type: none, o: bind, device: %s}}"
VOLUMES = f"volumes: {{one: , two: , full: {BOUND % '/srv/db'}, bare: {BOUND % '/srv/empty'}}}"


class SafeShop(Shop):
    async def set_up(self):
        for name in "ab":
            await self.add_node(name, tuple(Capability))
            self.api.node_paths[name], self.api.empty_paths[name] = {"/srv/db", "/srv/empty"}, {"/srv/empty"}
        await self.set_cluster(spec=replace(get_cluster(self.api.store.view()).spec, defaults=Defaults.SAFE))
        return self

    async def set_cluster(self, **changes):
        await put(self.api.store, CLUSTERS, replace(get_cluster(self.api.store.view()), **changes))

    async def store_data(self):
        """Record what the managers would once each replica has run."""
        for service in list(self.api.store.view().all(SERVICES)):
            for mount in mounts_of(service.spec.task).local if service.spec.mode.replicas else ():
                name = service.name
                claim = VolumeClaim(claim_id(name, 1, "a", mount.source), name, 1, mount.source, "a", node_name="a")
                if self.api.store.view().get(VOLUME_CLAIMS, claim.id) is None:
                    await put(self.api.store, VOLUME_CLAIMS, claim)

    async def deploy(self, *volumes, **keys):
        self.write(*volumes, **keys)
        out = await self.run()
        await self.store_data()
        return out

    def write_moved(self, *volumes, **keys):
        self.write(*volumes, **keys)
        write_files(self.root, {"deploy/compose.yaml": (self.root / "compose.yaml").read_text()})

    def mounts(self, name="shop_web"):
        mounts = self.service(name).spec.task.container.mounts
        return {mount.target: f"{mount.source}/{mount.options.get('subpath', '')}".rstrip("/") for mount in mounts}


def printed_edit(error):
    """Return the entry and the top-level declaration that an error advises."""
    entry, declaration = re.search(r"write `- (.+?)`(?:, and `(.+?)` in the top-level)?", error).groups("")
    return entry, f"volumes: {{{declaration}}}"


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    root = write_files(tmp_path / "shop", {"src/app.py": "code"})
    commit_all(root)
    monkeypatch.chdir(root)
    monkeypatch.setenv("HOME", str(tmp_path))
    async with access_api() as api:
        yield await SafeShop(api, root).set_up()


@pytest.mark.parametrize("files", [{}, {"data/.gitkeep": "", "data/inner/README.md": "text"}])
async def test_a_missing_or_empty_directory_becomes_a_shared_volume(shop, files):
    write_files(shop.root, files)
    shop.write("./data:/d", others="  reader: {image: reader, volumes: ['${PWD}/data/:/r:ro']}")
    note = f"./data becomes an empty volume ({DATA}); "
    assert note in await shop.run(PLAN, status=2)
    assert note in await shop.run(f"{DEPLOY} --strict reader")
    assert "./data" not in await shop.run()
    assert (shop.mounts(), shop.mounts("shop_reader")) == ({"/d": DATA}, {"/r": DATA})
    shop.api.node_paths["a"] = shop.api.surveys["a"] = precondition("it hangs")
    await shop.run(PLAN)


@pytest.mark.parametrize("is_removed", [False, True])
async def test_another_checkout_gets_the_same_volume_and_a_warning_for_its_files(shop, monkeypatch, is_removed):
    await shop.deploy("./data:/d")
    if is_removed:
        await shop.run("stack rm -d shop")
    shop.root = write_files(shop.root.parent / "other", {"data/logo.svg": "logo"})
    monkeypatch.chdir(shop.root)
    entry = "./data/logo.svg:/d/logo.svg:ro"
    assert f"hides this machine's files there, such as logo.svg: add `- {entry}`" in await shop.deploy("./data:/d")
    assert "hides" not in await shop.deploy("./data:/d", entry)
    assert (shop.mounts(), shop.files()) == ({"/d": DATA}, {"/d/logo.svg": b"logo"})
    await shop.deploy("./data:/d:ro")
    assert (shop.mounts(), shop.files()) == ({}, {"/d/logo.svg": b"logo"})
    await shop.deploy("./data:/d")
    assert shop.mounts() == {"/d": DATA}


@pytest.mark.parametrize("entry", ["./app.conf:/a", "./conf:/etc/a.yml", "./Caddyfile:/a", "./.env:/a", "./a:/bin/a"])
async def test_a_forgotten_file_is_refused(shop, entry):
    shop.write(entry)
    assert "looks like a forgotten file" in await shop.run(status=1)


async def test_directories_may_have_dots_in_their_names(shop):
    await shop.deploy("./.data:/home/node/.n8n", "./mysql5.7:/b", "./vhost.d:/etc/nginx/vhost.d")
    assert len(set(shop.mounts().values())) == 3


async def test_a_path_that_was_sent_is_refused_when_it_is_missing(shop):
    await shop.deploy("./src:/app")
    shop.write_moved("./src:/app")
    assert "an earlier deploy has sent some" in await shop.run(MOVED, status=1)
    await shop.run("service rm shop_web")
    assert "an earlier deploy has sent some" in await shop.run(MOVED, status=1)


async def test_no_volume_is_made_while_a_node_may_have_the_data(shop):
    shop.write("./data:/d")
    await shop.add_node("c", availability=Availability.DRAIN)
    shop.api.node_paths["c"] = {f"{shop.root}/data"}
    assert "./data is on c, but not where" in await shop.run(status=1)
    await put(shop.api.store, NODES, replace(shop.api.store.view().get(NODES, "c"), state=NodeState.DOWN))
    assert "on c, which does not respond" in await shop.run(status=1)
    shop.api.surveys["a"] = NodeSurvey(projects={"shop": ProjectSummary()})
    error = await shop.run(status=1)
    assert "in the Compose project shop on a" in error and "--adopt" in error
    await shop.run(f"{DEPLOY} --start-empty")
    assert shop.mounts() == {"/d": DATA}


async def test_a_path_that_the_nodes_have_stays_a_bind_mount(shop):
    shop.api.node_paths["a"] = {f"{shop.root}/data"}
    await shop.deploy("./data:/d")
    assert shop.binds() == ["ROOT/data"]


async def test_a_deployer_gets_a_volume_and_learns_no_path(shop):
    await shop.deploy("/srv/private:/d")
    await shop.run("stack rm -d shop")
    shop.api.node_paths["a"] = precondition("it was asked")
    await shop.log_in()
    shop.write("./data:/d")
    error = await shop.run(status=1)
    assert "ask an admin" in error and "private" not in error
    await shop.deploy(others="  db: {image: db, volumes: ['./data:/d']}")
    assert shop.mounts("shop_db") == {"/d": DATA}


async def test_a_nested_path_stays_a_part_of_the_outer_volume(shop):
    await shop.deploy("./data/logs:/l", others="  all: {image: all, volumes: ['./data:/d']}")
    await shop.run("stack rm -d shop")
    await shop.deploy("./data/logs:/l")
    assert shop.mounts() == {"/l": f"{DATA}/logs"}
    shop.write("./data/other:/l")
    entry, declaration = printed_edit(await shop.run(status=1))
    await shop.deploy(entry, others=declaration)
    assert shop.mounts() == {"/l": f"{DATA}/logs"}


@pytest.mark.parametrize(
    ("entry", "path"), [(".:/o", "/o/data/logs"), ("./data:/o", "/o/logs"), ("./data:/o:ro", "/o/logs")]
)
async def test_an_outer_mount_shows_the_volumes_inside_it(shop, entry, path):
    database = "  db: {image: 'mysql:8', volumes: ['./rows:/var/lib/mysql']}\n"
    await shop.deploy("./data/logs:/l", others=database)
    await shop.deploy("./data/logs:/l", others=f"{database}  outer: {{image: outer, volumes: ['{entry}']}}")
    assert shop.mounts("shop_outer")[path] == shop.mounts()["/l"]
    assert "/o/rows" not in shop.mounts("shop_outer")
    await shop.run(PLAN)


@pytest.mark.parametrize("replicas", [0, 2])
@pytest.mark.parametrize("old", ["one:/d", "./data:/d", "/srv/db:/d", "full:/d"])
async def test_other_storage_is_refused_with_an_edit_that_works(shop, old, replicas):
    await shop.deploy(old, others=VOLUMES)
    before, extra = shop.mounts(), f"deploy: {{replicas: {replicas}}}"
    await shop.deploy(old, extra=extra, others=VOLUMES)
    for new in ("two:/d", "./new:/d", "./src:/d", "/d", "/srv/empty:/d", "bare:/d", "{type: tmpfs, target: /d}"):
        shop.write(new, extra=extra, others=VOLUMES)
        error = await shop.run(PLAN, status=1)
        assert "compose.yaml:5: services.web.volumes[0]: shop_web would start with" in error
    entry, declaration = printed_edit(error)
    await shop.deploy(entry, others=declaration)
    assert shop.mounts() == before


async def test_a_volume_is_not_bound_to_an_empty_directory_in_place_of_its_data(shop):
    await shop.deploy("full:/d", others=VOLUMES)
    before = shop.service().spec.task
    shop.write("full:/d", others=VOLUMES.replace("/srv/db", "/srv/empty"))
    entry, declaration = printed_edit(await shop.run(status=1))
    await shop.deploy(entry, others=declaration)
    assert shop.service().spec.task == before


@pytest.mark.parametrize("name", ["web", "renamed"])
async def test_a_directory_that_was_filled_by_hand_is_accepted_and_chooses_the_node(shop, name):
    await shop.deploy("/srv/db:/d")
    write_files(shop.root, {"compose.yaml": f"services: {{{name}: {{image: web, volumes: ['/srv/empty:/d']}}}}"})
    assert "write `- /srv/db:/d`" in await shop.run(f"{DEPLOY} --prune", status=1)
    shop.api.empty_paths["b"] = ()
    await shop.run(f"{DEPLOY} --prune")
    assert shop.service(f"shop_{name}").spec.labels[START_NODES_LABEL] == "b"


@pytest.mark.parametrize("state", ["missing", "untracked", "tracked"])
async def test_a_moved_file_keeps_adopted_data(shop, state):
    paths = (AdoptedPath("./data", "/srv/shop/data", DATA, is_copied=True),)
    await put(shop.api.store, ADOPTIONS, Adoption("shop", "shop", "a", paths=paths, copied_at=1.0))
    shop.api.surveys["a"] = NodeSurvey(projects={"shop": ProjectSummary()})
    await shop.deploy("./data:/d")
    write_files(shop.root, {} if state == "missing" else {"data/logo.svg": "logo"})
    if state == "tracked":
        commit_all(shop.root)
    shop.write_moved("../data:/d")
    error = await shop.run(MOVED, status=1)
    assert "--adopt" not in error
    entry, declaration = printed_edit(error)
    shop.write_moved(entry, others=declaration)
    await shop.run(MOVED)
    assert shop.mounts() == {"/d": DATA}


async def test_a_moved_file_is_refused_for_readers_too_and_after_the_stack_was_removed(shop):
    reader = "  reader: {image: reader, volumes: ['%s:/r:ro']}"
    await shop.deploy("./data:/d", others=reader % "./data")
    shop.write_moved("../data:/d", others=reader % "../data")
    assert "shop_reader would start with a new, empty volume for ../data" in await shop.run(MOVED, status=1)
    await shop.run("stack rm -d shop")
    assert f"to keep volume {DATA} on node a, write" in await shop.run(MOVED, status=1)


async def test_an_undo_and_a_removed_service_are_not_refused(shop):
    for entry in ("./src:/d", "one:/d", "./src:/d", "one:/d"):
        await shop.deploy(entry, others=VOLUMES)
    await shop.run("service rm shop_web")
    await shop.deploy("two:/d", others=VOLUMES)
    assert shop.mounts() == {"/d": "shop_two"}


async def test_files_that_git_ignores_are_named(shop):
    write_files(shop.root, {".gitignore": "local.py\n__pycache__\n", "src/local.py": "key", "src/__pycache__/a": ""})
    shop.write("./src:/app")
    entry = "./src/local.py:/app/local.py:ro"
    assert f"without local.py, which Git ignores: to send such a path, add `- {entry}`" in await shop.run(
        f"{DEPLOY} --strict"
    )
    assert "Git ignores" not in await shop.deploy("./src:/app", entry)


async def test_the_last_of_two_mounts_at_one_target_counts(shop):
    assert "volumes[0] is ignored: a later line also mounts /d" in await shop.deploy(
        "one:/d", "two:/d/", others=VOLUMES
    )
    assert shop.binds() == ["shop_two"]


@pytest.mark.parametrize(("subpath", "has_remedy"), [("", True), ("data", False)])
async def test_the_note_for_an_adopted_directory_says_how_to_send_a_file(shop, subpath, has_remedy):
    paths = (AdoptedPath("./data", "/srv/shop/data", DATA, subpath, is_copied=True),)
    await put(shop.api.store, ADOPTIONS, Adoption("shop", "shop", "a", paths=paths, copied_at=1.0))
    shop.api.surveys["a"] = NodeSurvey(projects={"shop": ProjectSummary()})
    write_files(shop.root, {"data/app.conf": "edited"})
    out = await shop.deploy("./data:/d")
    assert "edits there have no effect" in out and ("mount it on top with `:ro`" in out) == has_remedy
    if has_remedy:
        await shop.deploy("./data:/d", "./data/app.conf:/d/app.conf:ro")
        assert (shop.mounts(), shop.files()) == ({"/d": DATA}, {"/d/app.conf": b"edited"})
