"""`stack deploy` with bind mounts, against the manager's real API and nodes that have some paths."""

import asyncio
import io
import os
import random
import re
import shlex
from contextlib import contextmanager
from functools import partial

import pytest
from msgspec.structs import replace

from scripts.cluster.credentials import connect_as
from swarmpy.cli.main import run
from swarmpy.cli.session import Session
from swarmpy.compose.diff.diff import replaces_tasks
from swarmpy.deploy.packing import uploads
from swarmpy.docker_json.extension_fields import preserve_extension_fields
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.errors import Code, precondition
from swarmpy.manager.api.payloads import read_plaintext
from swarmpy.manager.policy.quotes import masked_lines
from swarmpy.manager.store.tables import CLUSTERS, NODES, SECRETS, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.cluster.node import Node, NodeDescription, NodeSpec
from swarmpy.model.spec.payloads import READ_ONLY_ARCHIVE, archives, writable_archives
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import Availability, Defaults, NodeState, TaskState
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import Task
from swarmpy.security.user_tokens import TOKEN_SCHEME
from swarmpy.util.archive.file_tree import unpack_tree
from tests.support.api import expect_error
from tests.support.builders import commit_all
from tests.support.projects import write_files
from tests.support.store import put
from tests.support.users import access_api, prove_good

DEPLOY = "stack deploy -d --resolve-image never -c compose.yaml shop"
PLAN = "stack plan --resolve-image never -c compose.yaml shop"


class UserSession(Session):
    def __init__(self, token, **arguments):
        super().__init__(**arguments)
        self.token = token

    def connect(self):
        return connect_as(self.state_dir, TOKEN_SCHEME + self.token) if self.token else super().connect()


class Shop:
    """A project with a swarm of the nodes `a` and `b`."""

    def __init__(self, api, root):
        self.api, self.root, self.token = api, root, ""

    def write(self, *volumes, extra="", others=""):
        lines = "".join(f"\n      - {one}" for one in volumes) or " []"
        text = f"services:\n  web:\n    image: web\n    volumes:{lines}\n    {extra}\n{others}"
        write_files(self.root, {"compose.yaml": text})

    async def add_node(self, name, capabilities=(), availability=Availability.ACTIVE, state=NodeState.READY):
        spec, description = NodeSpec(name, availability=availability), NodeDescription(name, capabilities=capabilities)
        await put(self.api.store, NODES, Node(id=name, spec=spec, description=description, state=state))

    async def log_in(self, *allow):
        self.token = (await self.api.admin.tokens.create("ci", grants=[Grant(Role.DEPLOYER, ("shop",), allow)])).text

    async def run(self, line=DEPLOY, status=0):
        out, environ = io.StringIO(), {"PATH": os.environ["PATH"], "PWD": str(self.root), "HOME": str(self.root.parent)}
        session = UserSession(out=out, err=out, environ=environ, state_dir=self.api.state_dir, token=self.token)
        assert await asyncio.to_thread(run, shlex.split(line), session) == status, out.getvalue()
        return out.getvalue().replace(str(self.root), "ROOT")

    def service(self, name="shop_web"):
        (found,) = self.api.store.view().find(SERVICES, "name", name)
        return found

    def secrets(self):
        return {row.name: row for row in self.api.store.view().all(SECRETS)}

    def binds(self):
        return [one.source.replace(str(self.root), "ROOT") for one in self.service().spec.task.container.mounts]

    def files(self, name="shop_web"):
        """Return the contents of the service's uploaded files, by their paths in the container."""
        view, found = self.api.store.view(), {}
        for target, parts in archives(self.service(name).spec.task.container).items():
            entries = unpack_tree(read_plaintext(view, self.secrets()[one.source]) for one in parts)
            found |= {f"{target}/{one.path.decode()}".rstrip("/"): one.data for one in entries if one.data}
        return found

    async def start_task(self):
        service = self.service()
        await put(self.api.store, TASKS, Task("t", service.id, service.spec_version, 1, "a", state=TaskState.RUNNING))


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    root = write_files(tmp_path / "shop", {"site.conf": "one", "src/app.py": "code"})
    monkeypatch.chdir(root)
    monkeypatch.setenv("HOME", str(tmp_path))
    async with access_api() as api:
        project = Shop(api, root)
        for name in "ab":
            await project.add_node(name)
        yield project


async def test_every_way_to_name_a_file_of_the_project_is_sent(shop):
    write_files(shop.root.parent, {"common/conf": "shared", "shop/lib/own": "own"})
    base = "services: {base: {volumes: ['./own:/extended', '../../common/conf:/outside']}}"
    write_files(shop.root, {"lib/base.yaml": base, "more.yaml": "services: {web: {volumes: ['../common:/more:ro']}}"})
    shop.write(
        *("./site.conf:/short", "${PWD}/site.conf:/pwd", "~/shop/site.conf:/home", "../common/conf:/parent:ro,z"),
        "{type: bind, source: ../common, target: /long/, read_only: true}",
        extra="extends: {file: lib/base.yaml, service: base}",
    )
    await shop.run(f"{DEPLOY} -c more.yaml")
    assert shop.binds() == []
    assert shop.files() == dict.fromkeys(("/short", "/pwd", "/home"), b"one") | {"/extended": b"own"} | dict.fromkeys(
        ("/parent", "/long/conf", "/outside", "/more/conf"), b"shared"
    )


async def test_only_an_edit_is_sent_and_redeploys_only_its_services(shop):
    others = "  api: {image: api, volumes: ['./site.conf:/other:ro']}\n  db: {image: db, volumes: ['./src:/src:ro']}"
    shop.write("./site.conf:/etc/site.conf:ro", others=others)
    assert "~ files ./site.conf\n" in await shop.run(PLAN, status=2)
    assert not shop.secrets()
    assert "B: ./site.conf and ./src (1 file)\n" in await shop.run()
    assert len(shop.secrets()) == 2

    os.utime(shop.root / "site.conf", (1, 1))
    shop.api.node_paths["a"] = precondition("it hangs")
    assert "Sent" not in await shop.run()
    await shop.run(PLAN)

    write_files(shop.root, {"site.conf": "password"})
    planned = await shop.run(PLAN, status=2)
    assert "volumes: files at /etc/site.conf (version 1) -> files at /etc/site.conf (version 2)" in planned
    assert "B: ./site.conf\n" in await shop.run()
    assert [shop.service(f"shop_{name}").spec_version for name in ("web", "api", "db")] == [2, 2, 1]


async def test_a_service_that_is_not_deployed_keeps_its_version_of_shared_files(shop):
    shop.write("./site.conf:/a", others="  job: {image: job, volumes: ['./site.conf:/a']}")
    await shop.run()
    before = shop.service("shop_job")
    write_files(shop.root, {"site.conf": "two"})
    shop.write("./site.conf:/a")
    await shop.run()
    assert shop.service("shop_job") == before


async def test_a_rollback_restores_files_that_a_pruning_deploy_has_dropped(shop):
    write_files(shop.root, {"src/big": random.Random(0).randbytes(600_000)})
    shop.write("./src:/app:ro", others="  old: {image: old, volumes: ['./site.conf:/a']}")
    await shop.run()
    before = shop.service().spec
    (shop.root / "src/big").unlink()
    shop.write("./src:/app:ro")
    await shop.run(f"{DEPLOY} --prune")
    secrets = len(shop.secrets())
    await prove_good(shop.api, "shop_web")
    assert len(shop.secrets()) == secrets - 1
    await shop.run(f"{PLAN} --prune")
    assert "not its latest" not in await shop.run("stack rollback -d --force shop")  # without `old` and its file
    assert shop.service().spec == before
    await shop.run("stack rm -d shop")
    assert not shop.secrets()


async def test_all_problems_are_reported_with_their_edits_before_any_change(shop):
    write_files(shop.root, {"acme.json": "", "../.aws/key": ""})
    shop.write(
        *("./pg.conf:/var/lib/pg", "./uploads:/uploads", "./acme.json:/acme.json", "./typo.conf:/a:ro", "~/.aws:/b:ro"),
        *("./site.conf:/fine", "pg-conf:/taken"),
        others="  nginx: {image: nginx, volumes: ['./uploads:/www:ro']}\nvolumes: {pg-conf: {}}",
    )
    commit_all(shop.root)
    write_files(shop.root, {"uploads/photo.jpg": "data"})
    heading, *lines = (await shop.run(DEPLOY.replace(" -d", ""), status=1)).split("\n  compose.yaml:")
    assert "has 6 errors" in heading
    assert lines[0] == (
        "5: services.web.volumes[0]: ./pg.conf does not exist, and looks like a forgotten file: if it is a directory, "
        "create it.\n"
        "    To keep data there, write `- pg-conf2:/var/lib/pg` and add `pg-conf2:` to the top-level `volumes:`.\n"
        "    To send files, create them and add `:ro`.\n"
        "    If Compose has this data on a node, change nothing, and add --adopt"
    )
    edits = ("`- ./uploads:/uploads:ro`", "use /var/lib/acme-json/acme.json", "correct the path", "`- ./.aws:/b:ro`")
    for line, edit in zip(lines[1:], (*edits, "`- uploads:/www:ro`"), strict=True):
        assert edit in line
    assert not shop.secrets() and not list(shop.api.store.view().all(SERVICES))


@pytest.mark.parametrize(
    ("entry", "files_to_add"),
    [
        ("./server.conf:/config/server.conf", {}),
        ("./acme.json:/acme.json", {}),
        ("./uploads:/uploads", {}),
        ("./:/mnt", {}),
        ("/var/www/html:/var/www/html:ro", {"html/index.html": "page"}),
    ],
)
async def test_each_printed_entry_replaces_a_refused_bind_mount(shop, entry, files_to_add):
    write_files(shop.root, {"acme.json": "", "uploads/photo.jpg": "data"})
    shop.write(entry)
    edits = re.findall(r"write `- (.+?)`(?: and add `(.+?)` to the top-level)?", await shop.run(PLAN, status=1))
    assert edits
    write_files(shop.root, files_to_add)
    for new_entry, volume in edits:
        shop.write(new_entry, others=f"volumes: {{{volume} }}")
        await shop.run(PLAN, status=2)


async def test_what_differs_from_compose_is_said(shop):
    shop.write(".:/app")
    commit_all(shop.root)
    assert "volumes[0]" not in await shop.run()
    write_files(shop.root, {"new.py": "", ".env": "KEY=secret"})
    output = await shop.run(f"{DEPLOY} --strict", status=1)
    assert "is sent without new.py, which Git does not track" in output
    assert "is sent without .env: if the service reads that file, add `- ./.env:/app/.env:ro`" in output
    (shop.root / "new.py").unlink()
    shop.write(".:/app", "./.env:/app/.env:ro")
    await shop.run(f"{DEPLOY} --strict")
    assert shop.files()["/app/.env"] == b"KEY=secret"


@pytest.mark.parametrize(
    ("having", "extra", "is_bind", "warning"),
    [
        ("ab", "", True, ""),
        ("a", "", True, "ROOT/site.conf is not on b"),
        ("a", "deploy: {placement: {constraints: [node.hostname==a]}}", True, ""),
        ("a", "deploy: {placement: {constraints: [node.hostname==b]}}", False, ""),
        ("a", "deploy: {mode: global}", False, ""),
        (["drained"], "", False, ""),
        ("", "deploy: {placement: {constraints: [node.hostname==down]}}", True, "down cannot be asked"),
    ],
)
async def test_a_bind_mount_that_can_work_stays_one(shop, having, extra, is_bind, warning):
    await shop.add_node("drained", availability=Availability.DRAIN)
    await shop.add_node("down", state=NodeState.DOWN)
    shop.api.node_paths.update({name: {f"{shop.root}/site.conf"} for name in having})
    shop.write("./site.conf:/a", extra=extra)
    out = await shop.run(f"{DEPLOY} --strict")
    assert warning in out and ("volumes[0]" in out) == bool(warning)
    assert (shop.binds(), bool(shop.files())) == ((["ROOT/site.conf"], False) if is_bind else ([], True))


@pytest.mark.parametrize(
    ("defaults", "source", "others", "is_sent"),
    [
        (Defaults.SAFE, "src", "", True),
        (Defaults.DOCKER, "src", "", True),
        (Defaults.SAFE, "src", "  certbot: {image: certbot, volumes: ['./src:/out']}", False),
        (Defaults.SAFE, "only-on-the-node", "", False),
    ],
)
async def test_read_only_files_that_only_one_node_has_are_sent(shop, defaults, source, others, is_sent):
    cluster = get_cluster(shop.api.store.view())
    await put(shop.api.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=defaults)))
    shop.api.node_paths["a"] = {f"{shop.root}/{source}"}
    shop.write(f"./{source}:/a:ro", others=others)
    out = await shop.run()
    assert (bool(shop.files()), bool(shop.binds()), "is not on b" in out) == (is_sent, not is_sent, not is_sent)


async def test_a_node_that_fails_to_respond_stops_a_first_upload(shop):
    shop.api.node_paths["b"] = precondition("it hangs")
    shop.write("./site.conf:/a")
    assert "cannot tell whether ROOT/site.conf is on b (it hangs)" in await shop.run(status=1)


@pytest.mark.parametrize(("cause", "is_bind"), [("has run", True), ("unknown node", True), ("", False)])
async def test_a_deployed_bind_mount_is_replaced_only_if_it_never_worked(shop, cause, is_bind):
    shop.api.node_paths["a"] = {f"{shop.root}/site.conf"}
    shop.write("./site.conf:/a")
    await shop.run()
    shop.api.node_paths.clear()
    if cause:
        await (shop.start_task() if cause == "has run" else shop.add_node("down", state=NodeState.DOWN))
    await shop.run()
    assert bool(shop.binds()) == is_bind


async def test_a_deploy_from_another_directory_does_not_hide_the_nodes_data(shop):
    shop.write("/srv/shop/site.conf:/a")
    await shop.run()
    await shop.start_task()
    shop.write("./site.conf:/a")
    assert "to keep it, write `- /srv/shop/site.conf:/a`" in await shop.run(status=1)
    shop.write("./site.conf:/a:ro")
    assert "Sent" in await shop.run()


@pytest.mark.parametrize(
    ("extra", "others", "message"),
    [
        ("", "", "no node has /srv/data: create it on one node, where the service will then run, or remove"),
        ("", "", "or remove the line; for data, write `- data:/a`"),
        ("deploy: {replicas: 0}", "", "cannot start yet"),
        ("", "  init: {image: init, volumes: ['/srv:/srv']}", "cannot start yet"),
    ],
)
async def test_an_absolute_path_that_no_node_has_is_refused_unless_it_may_appear(shop, extra, others, message):
    shop.api.node_paths.update(dict.fromkeys("ab", frozenset({"/srv"})))
    shop.write("/srv/data:/a", "/var/run/docker.sock:/sock", "/srv/{{.Task.Slot}}:/b", extra=extra, others=others)
    assert message in await shop.run(PLAN, status=2 if extra or others else 1)
    assert "cannot start yet: /srv/data is not on a and b" in await shop.run()


async def test_a_deployer_sends_files_and_learns_only_of_paths_that_it_may_mount(shop):
    shop.api.node_paths.update(dict.fromkeys("ab", frozenset({f"{shop.root}/site.conf", "/srv", "/root"})))
    await shop.log_in("bind-ro=/srv")
    shop.write("./site.conf:/a")
    await shop.run()
    assert shop.files() == {"/a": b"one"}
    deployer = shop.api.connect(shop.token)
    locations = await deployer.host_paths.locate("shop", ["/srv", "/root"])
    assert (locations.found["a"], locations.forbidden) == ({"/srv"}, {"/root"})
    assert (await expect_error(deployer.host_paths.locate("bank", ["/srv"]))).code is Code.PERMISSION_DENIED


async def test_lesser_roles_can_neither_read_nor_guess_the_files(shop):
    write_files(shop.root, {"src/.env": "PASSWORD=hunter22"})
    shop.write("./src:/app:ro")
    await shop.run()
    (row,) = shop.secrets().values()
    operator = await shop.api.user(Grant(Role.OPERATOR, ("shop",)))
    seen = await operator.secrets.get(row.id)
    assert (seen.spec.data, seen.spec.labels) == (b"", {STACK_LABEL: "shop", "swarmpy.files": "./src"})
    assert (await expect_error(operator.secrets.find_payload(seen, b"guess"))).code is Code.PERMISSION_DENIED
    await put(shop.api.store, SERVICE_VERSIONS, ServiceVersion("s.1", "s", 1, "shop_web", shop.service().spec.task))
    quote = partial(masked_lines, shop.api.store.view(), Task("t", "s", 1, 1), ["bad hunter22"])
    assert (quote(), quote(for_log_reader=True)) == (("bad <hidden>",), ("bad hunter22",))


async def test_a_secret_of_another_stack_is_not_overwritten(shop):
    shop.write("./site.conf:/a")
    await shop.run()
    (name,) = shop.secrets()
    await shop.run("stack rm -d shop")
    await shop.api.admin.secrets.create(SecretSpec(name=name, labels={STACK_LABEL: "bank"}, data=b"key"))
    assert "which belongs to stack bank" in await shop.run(status=1)


async def test_the_secrets_of_an_upload_are_shown_and_changed_only_as_files(shop):
    shop.write("./site.conf:/a")
    await shop.run()
    (name,) = shop.secrets()
    assert "run `swarmpy stack deploy`" in await shop.run(f"secret update {name} site.conf", status=1)
    shown = await shop.run("service inspect --pretty shop_web")
    assert "Uploaded files:\n /a\n" in shown and "Secrets:" not in shown


async def test_mounts_count_together_against_the_limits(shop, monkeypatch):
    monkeypatch.setattr(uploads, "MAX_BYTES", 6)
    shop.write("./site.conf:/a", others="  api: {image: api, volumes: ['./src:/a:ro']}")
    assert "api.volumes[0]: the stack mounts 7B of the project, and the limit is 6B" in await shop.run(status=1)


@contextmanager
def sending_read_only():
    """Send all files as read-only, as releases before 0.9.0 did in a swarm with Docker's defaults."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("swarmpy.deploy.packing.uploads.WRITABLE_ARCHIVE", READ_ONLY_ARCHIVE)
        yield


async def test_files_of_an_earlier_release_become_writable_without_a_restart(shop):
    shop.write("./site.conf:/a", "./site.conf:/b:ro")
    with sending_read_only():
        await shop.run()
    specs = [shop.service().spec]
    await shop.run()
    specs.append(shop.service().spec)
    assert [writable_archives(one.task.container) for one in specs] == [[], ["/a"]]
    assert not replaces_tasks(*specs)

    shop.write("./site.conf:/a:ro", "./site.conf:/b:ro")
    await shop.run()
    assert replaces_tasks(specs[-1], shop.service().spec)


async def test_an_update_by_a_docker_client_keeps_the_files(shop):
    write_files(shop.root, {"src/big": random.Random(0).randbytes(600_000)})
    shop.write("./src:/app:ro")
    await shop.run()
    before = shop.service().spec
    document = spec_document(before)
    assert parse_service_request(JsonObject(document)).task == before.task
    for secret in document["TaskTemplate"]["ContainerSpec"]["Secrets"]:
        del secret["ArchivePart"], secret["SecretVersion"]
    body = JsonObject(document)
    assert preserve_extension_fields(parse_service_request(body), before, body).task == before.task


async def test_a_swarm_without_nodes_keeps_a_bind_mount(project):
    project.write("one", "site.conf")
    project.write("services: {web: {image: web, volumes: ['./site.conf:/a:ro']}}")
    assert "is not sent, since the swarm has no node" in (await project.deploy()).err
