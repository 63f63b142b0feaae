"""Backups and restores on real nodes, with restic and containers that keep writing, up to the loss of the swarm."""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from scripts.cluster import processes
from swarmpy.backup.restic.snapshots import MIN_KEPT
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.security.recovery_key import new_recovery_key
from swarmpy.worker.backup.pause import MAX_COPIED_BYTES
from tests.e2e.test_volume_transfers import add_special_files, data_dir, describe
from tests.support.overlay_swarm import IMAGE, OverlaySwarm, load_images
from tests.support.pages import ROOT
from tests.support.restic_repositories import create_repositories
from tests.support.sshd import write_script

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft", "restic")]

STACK = """
x-quick: &quick {{image: "{image}", stop_grace_period: 2s}}
services:
  # It writes each number to one volume and then to the other, so only a pause of both keeps them within one line.
  files:
    <<: *quick
    command: [sh, -c, "trap 'exit 0' TERM; while :; do echo x >> /a/rows; echo x >> /b/rows; sleep 0.02; done"]
    volumes: ["a:/a", "b:/b"]
    deploy: {{placement: {{constraints: [node.role==manager]}}, update_config: {{monitor: 1ms}}}}
    x-swarmpy: {{backup: {{schedule: "@yearly", max_pause: 2m}}}}
  db:
    <<: *quick
    command: [sh, -c, "trap 'exit 0' TERM; sleep 3600 & wait"]
    volumes: ["db:/d"]
    deploy: {{placement: {{constraints: [node.role=={db_role}]}}, update_config: {{monitor: 1ms}}}}
    x-swarmpy:
      backup: {{schedule: "@yearly", dump: cat /d/table, restore: [sh, -c, "cat > /d/table"]}}
volumes: {{a: {{}}, b: {{}}, db: {{}}}}
"""
TIMEOUT_S = 120.0


async def deploy(swarm, tmp_path: Path, stack: str = STACK, *, db_role: str = "manager", volumes: int = 3) -> str:
    """Add a target, deploy the stack, and return the recovery key."""
    key = new_recovery_key(os.urandom)
    create_repositories(tmp_path / "nfs", key, "shop_a", "shop_b", "shop_db")
    add = ("backup", "target", "add", "--recovery-key-file=-", "main", str(tmp_path / "nfs"))
    await run(swarm.manager, *add, stdin=key.encode())
    (tmp_path / "stack.yml").write_text(stack.format(image=IMAGE, db_role=db_role))
    await run(swarm.manager, "stack", "deploy", "--resolve-image", "never", "-c", str(tmp_path / "stack.yml"), "shop")

    async def are_known():
        return sum(bool(status.volume and status.schedule) for status in await swarm.client.backups.list()) == volumes

    await swarm.until(are_known, what="the volumes are claimed")
    return key


async def run(node, *arguments: str, **options):
    return await node.cli(*arguments, timeout_s=TIMEOUT_S, **options)


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def restore_with_restic_alone(directory: Path, target: Path, volume: str, key: str) -> Path:
    """Run the manual's recipe."""
    recipe, _ = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/reference/backups.md").read_text(), re.DOTALL)
    directory.mkdir()
    variables = {
        "PATH": os.environ["PATH"],
        "HOME": str(directory),
        "TARGET": str(target),
        "VOLUME": volume,
        "KEY": key,
    }
    subprocess.run(["sh", "-ec", recipe], cwd=directory, env=variables, check=True, capture_output=True)
    return directory / "restored/_data"


def with_hanging_restic(directory: Path) -> str:
    """Return a PATH whose restic never ends the last pass of a backup, and then has its pid in `directory/pid`.

    It also matches none of a mirror's stubs, so that the last pass runs during the pause.
    """
    mismatch = """echo '{"files_unmodified": -1}'; exit"""
    hang = f"echo $$ > {directory}/pid.new; mv {directory}/pid.new {directory}/pid; exec sleep 3600"
    script = f'case "$*" in *--ignore-inode*) {mismatch};; *--tag=backup,provisional*) {hang};; esac'
    script += f'\nexec {shutil.which("restic")} "$@"'
    write_script(directory / "restic", script)
    return f"{directory}:{os.environ['PATH']}"


async def test_files_and_dumps_are_backed_up_and_restored(tmp_path):
    async with OverlaySwarm(1) as swarm:
        node, key = swarm.manager, await deploy(swarm, tmp_path)
        await run(node, "token", "create", "--role=viewer", "--stack=shop", "starts-the-audit-log")
        add_special_files(data_dir(node, "shop_a"))
        expected, table = describe(data_dir(node, "shop_a")), data_dir(node, "shop_db") / "table"

        failed = await run(node, "backup", "run", "shop_db", check=False)
        assert failed.status == 1 and "the dump command exited with code 1: cat: can't open" in failed.err
        assert "service shop_db failed to back up volume shop_db" in (await run(node, "alert", "issues")).out
        table.write_bytes(os.urandom(5_000_000))
        dumped = digest(table)
        assert (await run(node, "backup", "run")).out.count("Backed up") == 4
        assert (await run(node, "backup", "ls", "-q", "shop_db")).out.count("\n") == 1

        by_hand = await asyncio.to_thread(restore_with_restic_alone, tmp_path / "hand", tmp_path / "nfs", "shop_a", key)
        assert describe(by_hand) == expected
        assert "Services:" in (await run(node, "swarm", "snapshot", "inspect", str(tmp_path / "hand/swarm.snap"))).out
        await run(node, "volume", "restore", "--as", "copy_b", "shop_b")
        assert len((by_hand / "rows").read_text()) - len((data_dir(node, "copy_b") / "rows").read_text()) in (0, 2)

        (data_dir(node, "shop_a") / "files/program").unlink()
        table.write_text("a mistake")
        await run(node, "volume", "restore", "--yes", "shop_a")
        restored = await run(node, "volume", "restore", "--yes", "shop_db")
        assert (describe(data_dir(node, "shop_a")), digest(table)) == (expected, dumped)
        (kept,) = set(re.findall(r"shop_db\.replaced-\w+", restored.out))
        assert (data_dir(node, kept) / "table").read_text() == "a mistake"
        assert (await node.client.volumes.get("shop_db")).labels[STACK_LABEL] == "shop"
        assert sorted((await run(node, "service", "ls", "--format", "{{.Name}}")).out.split()) == [
            "shop_db",
            "shop_files",
        ]
        assert "backup: completed" in (await run(node, "events", "--since", "1", "--until", "0s")).out
        audit = (await run(node, "audit")).out
        assert re.search(r"Backups\.RunBackups .*shop_db.*Restores\.RestoreVolumes .*copy_b", audit, re.DOTALL)
        assert re.search(r"RestoreVolumes .*copy_b.*from backup \w+ of shop_b in ", audit)
        assert "Volumes.Remove" not in audit
        await run(node, "volume", "rm", "--node", node.name, "copy_b", "shop_a", check=False)
        audit = (await run(node, "audit")).out
        assert f"Volumes.Remove volume copy_b; node {node.name}: ok" in audit
        assert re.findall(r"Volumes.Remove volume shop_a.*: (\w+)", audit) == ["failed_precondition"]


UPDATED_STACK = """
services:
  db:
    image: "{image}"
    command: [sh, -c, "trap 'exit 0' TERM; sleep 3600 & wait"]
    volumes: ["db:/d"]
    deploy: {{update_config: {{monitor: 1ms}}, rollback_config: {{monitor: 1ms}}}}
    x-swarmpy:
      backup: {{schedule: "@yearly", keep: 1ms, dump: cat /d/table, restore: [sh, -c, "cat > /d/table"]}}
volumes: {{db: {{}}}}
"""


async def test_an_update_is_rolled_back_with_a_backup_that_would_have_expired(tmp_path):
    async with OverlaySwarm(1) as swarm:
        node, _ = swarm.manager, await deploy(swarm, tmp_path, UPDATED_STACK, volumes=1)
        table, file = data_dir(node, "shop_db") / "table", tmp_path / "stack.yml"
        table.write_text("as it was")
        await run(node, "tag", IMAGE, "next:2")
        file.write_text(UPDATED_STACK.format(image="next:2"))
        updated = await run(node, "stack", "deploy", "--resolve-image", "never", "-c", str(file), "shop")
        assert "Backed up volume shop_db" in updated.out
        table.write_text("migrated")
        for _ in range(MIN_KEPT):
            await swarm.client.backups.wait(await swarm.client.backups.start("shop_db"))

        returned = await run(node, "stack", "rollback", "--with-data", "shop", stdin=b"y\n")
        assert "volume shop_db LOSES ALL WRITES since" in returned.out
        (kept,) = set(re.findall(r"shop_db\.replaced-\w+", returned.out))
        assert (table.read_text(), (data_dir(node, kept) / "table").read_text()) == ("as it was", "migrated")
        assert (await swarm.client.services.get("shop_db")).service.spec.task.container.image == IMAGE

        updated = await run(node, "service", "update", "-d", "--no-resolve-image", "--image", "next:2", "shop_db")
        assert "waits for" in updated.err and (await swarm.client.deploys.list("shop"))[0].run.restore_point.backups


SERVER = "#!/bin/sh\ntouch /data/db/WiredTiger /data/db/$HOSTNAME-$RANDOM.lock\nexec httpd -f -p 27017\n"
DATABASE_STACK = """
services:
  db:
    image: mongo:7
    command: mongod
    stop_signal: SIGKILL
    volumes: ["db:/data/db", "SCRIPT:/bin/mongod:ro"]
    deploy: {{update_config: {{monitor: 1ms}}}}
    x-swarmpy: {{backup: {{schedule: "@yearly", max_pause: 2m}}}}
volumes: {{db: {{}}}}
"""


async def test_a_restore_test_fails_if_the_image_initializes_a_new_database(tmp_path):
    (script := tmp_path / "mongod").write_text(SERVER)
    script.chmod(0o755)
    async with OverlaySwarm(1) as swarm:
        node = swarm.manager
        await run(node, "tag", IMAGE, "mongo:7")
        await deploy(swarm, tmp_path, DATABASE_STACK.replace("SCRIPT", str(script)), volumes=1)
        files = sorted(data_dir(node, "shop_db").iterdir())
        await run(node, "backup", "run", "shop_db")
        assert "Tested volume shop_db" in (await run(node, "backup", "verify", "shop_db")).out

        await run(node, "service", "update", "-d", "--backup-exclude", "WiredTiger", "shop_db")
        await run(node, "backup", "run", "shop_db")
        failed = await run(node, "backup", "verify", "shop_db", check=False)
        assert failed.status == 1 and "the backup has no WiredTiger" in failed.err
        assert "failed the restore test of volume shop_db" in (await run(node, "alert", "issues")).out
        assert (await run(node, "volume", "ls", "-q")).out.split() == ["shop_db"]
        assert sorted(data_dir(node, "shop_db").iterdir()) == files


async def test_a_pause_ends_when_it_is_too_long_or_canceled_or_the_worker_dies(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", with_hanging_restic(tmp_path / "bin"))
    async with OverlaySwarm(1) as swarm:
        node, pid_file = swarm.manager, tmp_path / "bin/pid"
        stack = STACK.replace('"b:/b"', '"/tmp/b"').replace("/b/rows", "/tmp/b/rows")  # which stays an anonymous volume
        await deploy(swarm, tmp_path, stack, volumes=2)
        (task,) = await swarm.running("shop_files", 1)
        rows = data_dir(node, "shop_a") / "rows"
        rows.with_name("large").write_bytes(bytes(MAX_COPIED_BYTES + 1))  # a small volume would have no stubs

        async def assert_resumed():
            size = rows.stat().st_size
            await swarm.until(lambda: rows.stat().st_size > size, what="the task writes again")
            assert [one.id for one in await swarm.tasks("shop_files")] == [task.id]

        started = await swarm.client.backups.start("shop_files")
        await swarm.until(pid_file.exists, what="the task is paused", deadline_s=TIMEOUT_S)
        node.kill("worker")
        assert all(status.backup.error for status in await swarm.client.backups.wait(started))
        await assert_resumed()
        assert not processes.is_running(int(pid_file.read_text()))

        pid_file.unlink()
        started = await swarm.client.backups.start("shop_files")
        await swarm.until(pid_file.exists, what="the task is paused again", deadline_s=TIMEOUT_S)
        assert "backup/shop_a" in (await run(node, "operation", "ls", "--quiet")).out.split()
        await run(node, "operation", "cancel", "backup/shop_a")
        assert [status.backup.error for status in await swarm.client.backups.wait(started)] == ["it was canceled"]
        await assert_resumed()
        assert not processes.is_running(int(pid_file.read_text()))

        await run(node, "service", "update", "-d", "--backup-max-pause", "500ms", "shop_files")
        error = (await run(node, "backup", "run", "shop_files", check=False)).err
        assert re.search("pause of 500ms: .*use --backup-dump", error)
        await assert_resumed()
        assert not await swarm.client.backups.points("shop_a")


async def test_a_lost_swarm_is_rebuilt_from_its_target_and_key(tmp_path):
    async with OverlaySwarm(2) as swarm:
        old, survivor = swarm.nodes
        key = await deploy(swarm, tmp_path, db_role="worker")
        table = data_dir(survivor, "shop_db") / "table"
        table.write_text("in the backup")
        (data_dir(old, "shop_a") / "orders").write_text("in the backup")
        await run(old, "backup", "run")
        (point,) = await old.client.backups.points("shop_a")
        assert (await run(old, "exec", point.hostname, "hostname")).out.strip() == point.hostname
        table.write_text("after the backup")
        former_id = (await survivor.client.node.info()).node_id
        await run(survivor, "swarm", "leave")
        await old.close()
        old.terminate()
        assert not await asyncio.to_thread(old.wait_stopped)

        new = await swarm.add("node3")
        swarm.managers[:] = [new]
        await load_images(new, swarm.root / "image.tar")
        restore = ("swarm", "restore", str(tmp_path / "nfs"))
        wrong = await run(new, *restore, stdin=f"SWMREC-1-{'0' * 64}\n".encode(), check=False)
        assert "another recovery key" in wrong.err
        restored = await run(new, *restore, stdin=f"{key}\n".encode())
        assert "is writable again" in restored.out
        await run(new, "node", "rm", "--force", former_id)  # with slow heartbeats, it takes minutes to be marked down
        (join,) = re.findall(r"(swarm join .*) # as a worker", restored.out)
        await run(survivor, *join.split())
        assert not await new.client.volumes.list()
        await swarm.running("shop_db", 1)  # the survivor has its name and its data
        recovered = await run(new, "swarm", "restore", "--volumes")
        assert "shop_a (shop_files.1, was on node node1): restore from its backup" in recovered.out
        assert "shop_db" not in recovered.out
        await swarm.running("shop_files", 1)
        assert (data_dir(new, "shop_a") / "orders").read_text() == "in the backup"
        assert table.read_text() == "after the backup"
        assert (await run(new, "exec", point.hostname, "hostname")).out.strip() == point.hostname
