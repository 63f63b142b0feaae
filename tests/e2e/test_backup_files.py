"""Single files of a backup, copies for staging, and a clone's backups, with restic and containers on a real node."""

from __future__ import annotations

import json
import re
import shlex
import tarfile

import pytest
from msgspec.structs import replace

from swarmpy.backup.restic.repository import open_repository
from swarmpy.model.storage.backup_order import new_history
from swarmpy.model.storage.backup_target import TargetAccess
from swarmpy.security.recovery_key import repository_access
from tests.e2e.test_backups import deploy, run
from tests.e2e.test_volume_transfers import data_dir
from tests.support.overlay_swarm import OverlaySwarm
from tests.support.pages import commands

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft", "restic")]

STACK = """
x-idle: &idle
  image: "{image}"
  command: [sh, -c, "trap 'exit 0' TERM; sleep 3600 & wait"]
  deploy: {{update_config: {{monitor: 1ms}}}}
services:
  files: {{<<: *idle, volumes: ["a:/a"], x-swarmpy: {{backup: {{schedule: "@yearly", mode: live}}}}}}
  db:
    <<: *idle
    volumes: ["db:/d"]
    x-swarmpy: {{backup: {{schedule: "@yearly", dump: echo rows, restore: cat}}}}
volumes: {{a: {{}}, db: {{}}}}
"""
ODD = "up/[a]*.txt"


async def refusal(node, *arguments: str) -> str:
    result = await run(node, *arguments, check=False)
    assert result.status
    return result.err


async def test_single_files_are_listed_downloaded_and_restored(tmp_path):
    async with OverlaySwarm(1) as swarm:
        node = swarm.manager
        key, data = await deploy(swarm, tmp_path, STACK, volumes=2), data_dir(node, "shop_a")
        (data / "up").mkdir()
        for name in ("top", ODD, "up/a.txt"):
            (data / name).write_text(f"saved {name}")
        await run(node, "backup", "run", "shop_files", "shop_db")
        tasks = (await run(node, "service", "ps", "-q", "shop_files")).out

        listed = (await run(node, "backup", "files", "--format", "json", "shop_a")).out.splitlines()
        assert [json.loads(line)["Path"] for line in listed] == ["top", "up", ODD, "up/a.txt"]
        assert (await run(node, "backup", "download", "shop_a", f"/{ODD}")).out == f"saved {ODD}"
        assert (await run(node, "backup", "download", "shop_db")).out == "rows\n"
        assert "has no 'a/up'" in await refusal(node, "backup", "download", "shop_a", "a/up")

        (data / ODD).unlink()
        (data / "up/a.txt").write_text("edited")
        assert "1 restored" in (await run(node, "volume", "restore", "--path", ODD, "shop_a")).out
        assert "pass --replace" in await refusal(node, "volume", "restore", "--path", "up", "shop_a")
        assert "pass --yes" in await refusal(node, "volume", "restore", "--path", "up", "--replace", "shop_a")
        assert "pass --yes" in await refusal(node, "volume", "restore", "shop_a")
        assert [(data / name).read_text() for name in (ODD, "up/a.txt")] == [f"saved {ODD}", "edited"]
        output = (await run(node, "volume", "restore", "--path", "up", "--replace", "--yes", "shop_a")).out
        (aside,) = set(re.findall(r"shop_a\.replaced-files-\w+", output))
        assert (data / "up/a.txt").read_text() == "saved up/a.txt"
        assert (data_dir(node, aside) / "up/a.txt").read_text() == "edited"
        assert (await run(node, "service", "ps", "-q", "shop_files")).out == tasks

        # The guide's refresh of a staging volume.
        await run(node, "backup", "download", "-o", str(archive := tmp_path / "a.tar"), "shop_a")
        with tarfile.open(archive) as members:
            assert members.getnames() == ["top", "up", ODD, "up/a.txt"]
        await run(node, "volume", "import", "--yes", "--node", node.name, "staging_a", stdin=archive.read_bytes())
        assert (data_dir(node, "staging_a") / ODD).read_text() == f"saved {ODD}"

        await check_a_clone_is_noticed(swarm, tmp_path, key)


async def test_the_commands_of_the_page_on_restores_succeed(tmp_path):
    stack = STACK.replace('"a:/a"', '"media:/a"').replace('"db:/d"', '"data:/d"')
    stack = stack.replace("restore: cat", "restore: sh -c 'cat > /d/rows'")
    async with OverlaySwarm(1) as swarm:
        node, copy = swarm.manager, tmp_path / "logo.png"
        await deploy(swarm, tmp_path, stack.replace("{{a: {{}}, db: {{}}}}", "{{media: {{}}, data: {{}}}}"), volumes=2)
        logo = data_dir(node, "shop_media") / "uploads/logo.png"
        logo.parent.mkdir()
        logo.write_text("logo")
        await run(node, "backup", "run", "shop_files", "shop_db")
        logo.unlink()
        typed = (command.text for command in commands("docs/reference/restores.md") if not command.not_run)
        whole, *single = (shlex.split(text.replace("-o logo.png", f"-o {copy}"), comments=True)[1:] for text in typed)
        assert "completed" in (await run(node, *whole, "--yes")).out  # there is no terminal to ask on
        for arguments in single:
            await run(node, *arguments)
        assert (logo.read_text(), copy.read_text()) == ("logo", "logo")


async def check_a_clone_is_noticed(swarm, tmp_path, key: str) -> None:
    node, (own,) = swarm.manager, await swarm.client.backups.points("shop_db")
    stamp = replace(new_history("clone", own.stamp.owner, own.stamp, [own]), number=own.stamp.number + 5)
    access = repository_access(TargetAccess(url=str(tmp_path / "nfs"), recovery_key=key), "shop_db")
    async with open_repository(replace(access, stamp=stamp), tmp_path, "copy") as repository:
        cloned = await repository.save_stream(lambda write: write(b"old rows\n"))
    error = await refusal(node, "backup", "download", "shop_db")
    assert re.search(rf"{own.short_id} .*this swarm's.*{cloned[:8]} .*the other's", error)
    assert "two histories" in await refusal(node, "backup", "run", "shop_db")
    assert "swarmpy backup accept shop_db" in (await run(node, "alert", "issues", check=False)).out
    await run(node, "backup", "accept", "shop_db")
    assert (await run(node, "backup", "download", "shop_db")).out == "rows\n"
