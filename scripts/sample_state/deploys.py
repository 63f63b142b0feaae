"""Stack deploys that have succeeded, failed, been rolled back or are still running, and an adoption."""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path
from typing import Final

from scripts.cluster import Cluster, Node, until
from scripts.sample_state.access import create_deployer_token, run_with_token
from swarmpy.model.deploys import adoption
from tests.support.managers import wait_for_tasks

PROJECT_FILE: Final = """\
services:
  pages:
    image: pause:1
    stop_signal: SIGKILL
    environment: [VERSION=$VERSION]
    configs: [settings]
    deploy: {placement: {constraints: [node.hostname==node1]}, update_config: {monitor: 1s}}
configs: {settings: {file: ./pages/index.html}}
"""
PHOTOS_FILE: Final = """\
services:
  app:
    image: pause:1
    stop_signal: SIGKILL
    volumes: ["./pages:/pages"]
    deploy: {placement: {constraints: [node.hostname==node1]}, update_config: {monitor: 1s}}
"""
NOTES_FILE: Final = PHOTOS_FILE.replace("./pages:/pages", "./notes.txt:/notes.txt")
DIRECTORIES_FILE: Final = """\
services:
  app:
    image: pause:1
    stop_signal: SIGKILL
    volumes: ["./data:/data", "%(root)s/uploads:/uploads", "%(root)s/uploads.db:/uploads.db"]
    deploy: {placement: {constraints: [node.hostname==node1]}, update_config: {monitor: 1s}}
"""
"""`./data` does not exist, and becomes a volume. The other mounts are a directory and a file on the node."""
WIKI_FILE: Final = """\
x-common: &common
  image: wiki:$VERSION
  stop_signal: SIGKILL
  deploy: {placement: {constraints: [node.hostname==node2]}, update_config: {monitor: 1s}}
services:
  db:
    <<: *common
    command: [sh, -c, "echo rows >/data/rows; printf 'SQLite format 3\\\\0%4096s' >/lost.db; exec sleep 1000"]
    restart: on-failure
    volumes: ["code:/www"]
    x-swarmpy: {backup: {schedule: "0 3 29 2 *", keep: 7300d}}
  web:
    <<: *common
    command: httpd -f -p 80 -h /www
    depends_on: [db]
    x-swarmpy: {routes: [{host: wiki.example, port: 80, tls: "off"}]}
volumes: {code: }
"""
"""The image declares the volume /data. `db` also writes a database outside its volumes, and `code` hides new files."""
FAILING_IMPORT_FILE: Final = """\
services:
  db:
    image: wiki:1
    command: [sh, -c, "[ -e /data/PG_VERSION ] || { echo 1 >/data/PG_VERSION; exit 1; }; exec httpd -f -p 80"]
    stop_signal: SIGKILL
    restart: always
    healthcheck: {test: "netstat -ltn | grep :80", interval: 200ms}
    deploy: {placement: {constraints: [node.hostname==node2]}, update_config: {monitor: 1s}}
"""
FAILING_DUMP_FILE: Final = """\
services:
  db:
    image: wiki:$VERSION
    command: sleep 1000
    stop_signal: SIGKILL
    deploy: {placement: {constraints: [node.hostname==node2]}, update_config: {monitor: 1s}}
    volumes: ["rows:/data"]
    x-swarmpy: {backup: {schedule: "0 3 29 2 *", dump: exit 1, restore: exit 1}}
volumes: {rows: }
"""
BLOG_FILE: Final = """\
x-common: &common
  image: pause:1
  stop_signal: SIGKILL
  deploy: {placement: {constraints: [node.hostname==node1]}, update_config: {monitor: 1s}}
services:
  web:
    <<: *common
    environment: [VERSION=$VERSION]
    configs: [{source: page, target: /page}]
    x-swarmpy: {update: {canary: 1}}
  %s
configs: {page: {file: ./settings, name: blog-page-$VERSION}}
"""
FORUM_FILE: Final = """\
x-common: &common
  stop_signal: SIGKILL
  deploy: {placement: {constraints: [node.hostname==node2]}, update_config: {monitor: 1s}}
services:
  %(web)s:
    <<: *common
    image: wiki:1
    command: httpd -f -p 80 -h /www
    volumes: ["posts:/data"]
    x-swarmpy: {routes: [{host: forum.example, port: 80, tls: "off"}]}
  mailer:
    <<: *common
    image: pause:1
    depends_on: [%(web)s]
    environment: [VERSION=$VERSION]
    x-swarmpy: {update: {canary: 1}}
volumes: {posts: }
"""


async def record_adoption(node: Node) -> None:
    """Store the record that an interrupted `stack deploy --adopt` leaves. A real adoption would need Docker."""
    record = adoption.Adoption(
        *("adopted", "old", (await node.client.nodes.get(node.name)).id),
        containers=(adoption.OldContainer("0123", "old-db-1", 1, True, "on-failure", 3),),
        volumes=("adopted_dir",),
        paths=(adoption.AdoptedPath("./app.db", "/srv/old/app.db", "adopted_dir", "app.db", is_copied=True),),
        images={"db": adoption.AdoptedImage("db:1", "db:1", "sha256:0", "PG_VERSION=15")},
        replicas=(adoption.AdoptedReplica("adopted_db", 1, ("adopted_dir",), "0123", "db:1"),),
    )
    await node.client.adoptions.store(record)


async def deploy_project(node: Node, root: Path) -> None:
    """Deploy a Git repository with the safe defaults, then one of its services, and undo that."""
    (pages := root / "project/pages").mkdir(parents=True)
    (pages / "index.html").write_text("hello")
    (file := pages.with_name("compose.yaml")).write_text(PROJECT_FILE)
    git = ("git", "-C", str(file.parent), "-c", "user.name=Anna", "-c", "user.email=anna@shop.example")
    for arguments in (("init", "-q"), ("add", "."), ("commit", "-qm", "Add the site")):
        await asyncio.to_thread(subprocess.run, [*git, *arguments], check=True)
    await node.cli("swarm", "update", "--defaults", "safe")
    deploy = ("stack", "deploy", "--resolve-image", "never", "-c", str(file), "site")
    await node.cli(*deploy, environ={"VERSION": "1"})
    await node.cli(*deploy, "--allow-regressions", "pages", environ={"VERSION": "2"})
    await node.cli("stack", "rollback", "site")


async def send_directory(cluster: Cluster) -> None:
    """Send a directory of `deploy_project`'s repository, and have its task write data there."""
    await _send(cluster, "photos", PHOTOS_FILE, await create_deployer_token(cluster.manager, "photos"))
    (pid,) = (await wait_for_tasks(cluster, "photos_app", 1)).values()

    async def is_data() -> bool:
        # What a task writes during its startup does not count, so write until the startup has ended.
        await asyncio.to_thread(Path(f"/proc/{pid}/root/pages/upload.jpg").write_text, "uploaded")
        service = (await cluster.client.services.get("photos_app")).service
        return any(directory.written for directory in service.sent_directories)

    await until(is_data, what="the upload counts as data")


async def change_project_file(cluster: Cluster) -> None:
    """Send a single file without `:ro`, and have its task change it."""
    (cluster.root / "project/notes.txt").write_text("from the project")
    await _send(cluster, "notes", NOTES_FILE, await create_deployer_token(cluster.manager, "notes"))
    (pid,) = (await wait_for_tasks(cluster, "notes_app", 1)).values()
    await asyncio.to_thread(Path(f"/proc/{pid}/root/notes.txt").write_text, "from the task")


async def _send(cluster: Cluster, stack: str, text: str, token: str) -> None:
    """Deploy a stack from `deploy_project`'s repository as a deployer. An admin would get bind mounts instead."""
    (file := cluster.root / f"project/{stack}.yaml").write_text(text)
    await run_with_token(cluster.manager, token, "stack", "deploy", "--resolve-image", "never", "-c", str(file), stack)


async def deploy_directories(node: Node, root: Path) -> None:
    for name in ("gallery", "uploads"):
        (root / name).mkdir()
    (root / "uploads.db").write_text("rows")
    await _deploy(node, root / "gallery/gallery.yaml", DIRECTORIES_FILE % {"root": root})


async def update_and_roll_back(node: Node, root: Path) -> None:
    """Update a third-party image, roll back with data, and update again, which leaves a restore point."""
    file = root / "wiki.yaml"
    await _deploy(node, file, WIKI_FILE)
    await _deploy(node, file, WIKI_FILE, version=2)
    await node.cli("stack", "rollback", "--with-data", "wiki", stdin=b"y\n", timeout_s=180.0)
    await _deploy(node, file, WIKI_FILE, version=2)

    async def is_reported() -> bool:
        return "/lost.db" in (await node.cli("alert", "issues", check=False)).out

    await until(is_reported, what="the unsaved file is reported")
    await node.cli("service", "acknowledge", "wiki_db")


async def fail_deploys(node: Node, root: Path) -> None:
    """Make two deploys fail: one in its backup, whose request stays stored, and one in its first start on new data."""
    await _deploy(node, root / "shelf.yaml", FAILING_DUMP_FILE)
    await _deploy(node, root / "shelf.yaml", FAILING_DUMP_FILE, version=2, status=1)
    await _deploy(node, root / "import.yaml", FAILING_IMPORT_FILE, status=1)
    await node.cli("service", "acknowledge", "import_db")


async def begin_deploy(node: Node, root: Path) -> None:
    """Leave a deploy that waits for the promotion of a canary, after which it prunes a service and a config."""
    file = root / "blog.yaml"
    await _deploy(node, file, BLOG_FILE % "old: *common")
    await _deploy(node, file, BLOG_FILE % "", "--prune", version=2)


async def begin_rename(node: Node, root: Path) -> None:
    """Leave a deploy that has renamed the service of a route, and waits for the promotion of a canary."""
    file = root / "forum.yaml"
    await _deploy(node, file, FORUM_FILE % {"web": "web"})
    await _deploy(node, file, FORUM_FILE % {"web": "front"}, "--prune", version=2)


async def _deploy(node: Node, file: Path, text: str, *options: str, version: int = 1, status: int = 0) -> None:
    """Write a stack file, and deploy it as the stack that it is named after."""
    await asyncio.to_thread(file.write_text, text)
    command = ("stack", "deploy", "--resolve-image", "never", *options, "-c", str(file), file.stem)
    done = await node.cli(*command, environ={"VERSION": str(version)}, check=False, timeout_s=180.0)
    assert done.status == status, f"{file.stem}: {done.out}{done.err}"
