"""Backups of `./data`, of a node's directory and file, and of a global service's volume, on a real node."""

import os
import re

import pytest

from swarmpy.deploy.packing.project_volumes import project_volume_name
from swarmpy.model.storage.backup import MAX_UNNAMED_BYTES
from swarmpy.model.storage.backup_scope import copy_backup_name, directory_backup_name
from swarmpy.security.recovery_key import new_recovery_key
from swarmpy.worker.backup.pause import MAX_COPIED_BYTES
from tests.e2e.test_backups import run
from tests.e2e.test_volume_transfers import data_dir
from tests.support.overlay_swarm import IMAGE, OverlaySwarm
from tests.support.restic_repositories import create_repositories

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft", "restic")]

STACK = """
x-quick: &quick
  image: "{image}"
  command: [sh, -c, "trap 'exit 0' TERM; sleep 3600 & wait"]
  deploy: {{update_config: {{monitor: 1ms}}}}
services:
  web:
    <<: *quick
    volumes: ["./data:/data", "{host}/uploads:/uploads", "{host}/app.db:/app.db", "{host}/films:/films"]
    x-swarmpy: {{backup: {{schedule: "@yearly", exclude: [/uploads/thumbs]}}}}
  db:
    <<: *quick
    volumes: ["{host}/db:/db"]
    x-swarmpy: {{backup: {{schedule: "@yearly", dump: cat /db/table, restore: [sh, -c, "cat > /db/table"]}}}}
  agent:
    <<: *quick
    volumes: ["state:/state"]
    deploy: {{mode: global, update_config: {{monitor: 1ms}}}}
    x-swarmpy: {{backup: {{schedule: "@yearly", mode: live}}}}
volumes: {{state: {{}}}}
"""


async def test_all_that_services_write_is_saved_and_a_directory_is_restored_on_request(tmp_path):
    host, project, key = tmp_path / "host", tmp_path / "project", new_recovery_key(os.urandom)
    for directory in (host / "uploads/thumbs", host / "films", host / "db", project):
        directory.mkdir(parents=True)
    files = [host / name for name in ("uploads/photo", "uploads/thumbs/photo", "app.db", "films/long", "db/table")]
    for file in files:
        file.write_text("saved")
    os.truncate(host / "films/long", MAX_UNNAMED_BYTES + 1)
    (host / "uploads/large").write_bytes(bytes(MAX_COPIED_BYTES + 1))  # small directories would have no stubs
    (project / "stack.yml").write_text(STACK.format(image=IMAGE, host=host))
    async with OverlaySwarm(1) as swarm:
        node, data = swarm.manager, project_volume_name("shop", "./data")
        name = (await swarm.client.nodes.list())[0].name
        directories = (directory_backup_name("shop", str(path)) for path in host.iterdir())
        create_repositories(tmp_path / "nfs", key, data, copy_backup_name("shop_state", name), *directories)
        add = ("backup", "target", "add", "--recovery-key-file=-", "main", str(tmp_path / "nfs"))
        await run(node, *add, stdin=key.encode())
        deploy = ("stack", "deploy", "--resolve-image", "never", "-c", str(project / "stack.yml"), "shop")
        assert f"include: [{host}/films]" in (await run(node, *deploy, check=False)).err
        os.truncate(host / "films/long", 1)
        await run(node, *deploy)
        os.truncate(host / "films/long", MAX_UNNAMED_BYTES + 1)
        files += (data_dir(node, data) / "file", data_dir(node, "shop_state") / "file")
        for file in files[-2:]:
            file.write_text("saved")

        saved = await run(node, "backup", "run", "shop_web", "shop_db", "shop_agent", check=False)
        assert (saved.status, saved.out.count("Backed up")) == (1, 5), saved
        assert f"include: [{host}/films]" in saved.err
        listing = (await run(node, "backup", "ls")).out
        assert re.search(rf"{host}/uploads .* \d+\.\d\ds .*ok", listing) and "left out: too large" in listing

        restorable = [file for file in files if file.name != "long"]
        for file in restorable:
            file.write_text("a mistake")
        restored = await run(node, "volume", "restore", "--yes", data, f"{host}/uploads", f"{host}/app.db")
        await run(node, "volume", "restore", "--yes", f"{host}/db")
        await run(node, "volume", "restore", "--yes", f"shop_state@{name}")
        assert [file.exists() and file.read_text() for file in restorable] == ["saved", False, *["saved"] * 4]
        (kept,) = host.glob("uploads.replaced-*")
        assert str(kept) in restored.out and (kept / "thumbs/photo").read_text() == "a mistake"
        (task,) = await swarm.running("shop_web", 1)
        assert (await run(node, "exec", task.id, "cat", "/uploads/photo", "/app.db")).out == "savedsaved"
