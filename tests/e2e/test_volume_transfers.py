"""Volumes that move between real nodes, directly or through the leader, while a container writes to them."""

from __future__ import annotations

import gzip
import os
import stat
from pathlib import Path

import pytest

from swarmpy.model.storage.volume_transfer import TransferStep
from tests.support.overlay_swarm import IMAGE, OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft", "rsync")]

VOLUME = "shop_rows"
WRITER = (
    "trap 'exit 0' TERM; touch /d/rows; n=$$(wc -l < /d/rows); "
    "while :; do n=$$((n+1)); echo $$n >> /d/rows; echo $$n >> /acknowledged/rows; sleep 0.02; done"
)
STACK = """
services:
  db:
    image: {image}
    command: [sh, -c, "{writer}"]
    volumes: ["rows:/d", "{acknowledged}:/acknowledged/rows"]
    deploy: {{placement: {{constraints: [node.role==worker]}}, update_config: {{monitor: 1ms}}}}
volumes: {{rows: {{}}}}
"""


def data_dir(node, volume=VOLUME) -> Path:
    return node.state_dir / "volumes" / volume / "_data"


def add_special_files(data: Path) -> None:
    files = data / "files"
    files.mkdir()
    (files / "program").write_text("text")
    os.chown(files / "program", 70, 71)
    (files / "program").chmod(0o4750)
    os.setxattr(files / "program", "trusted.checksum", b"1")
    (files / "same").hardlink_to(files / "program")
    (files / "outside").symlink_to("/etc")
    os.mkfifo(files / "pipe")
    with (files / "sparse").open("wb") as sparse:
        sparse.seek(32 * 1024 * 1024)
        sparse.write(b"end")
    os.chown(data, 70, 70)
    data.chmod(0o700)


def describe(data: Path) -> dict[str, object]:
    """Return all that must survive of the volume's root and of its special files."""
    found = {}
    for path in (data, *(data / "files").iterdir()):
        info = path.lstat()
        attributes = {name: os.getxattr(path, name) for name in os.listxattr(path, follow_symlinks=False)}
        content = (info.st_size, info.st_nlink, info.st_blocks < 1000) if stat.S_ISREG(info.st_mode) else None
        found[path.name] = (info.st_mode, info.st_uid, info.st_gid, attributes, content)
    return found


async def deploy(swarm, tmp_path: Path):
    """Deploy the writer, and return its node and the other worker."""
    (acknowledged := tmp_path / "rows.sock").touch()  # named like a socket, because any other path holds the replica
    (stack := tmp_path / "stack.yml").write_text(STACK.format(image=IMAGE, writer=WRITER, acknowledged=acknowledged))
    await swarm.manager.cli("stack", "deploy", "--resolve-image", "never", "-c", str(stack), "shop")
    home = await current_node(swarm)
    await swarm.until(acknowledged.read_text, what="the task writes")
    return home, next(node for node in swarm.workers if node is not home)


async def current_node(swarm):
    (task,) = await swarm.running("shop_db", 1)
    return swarm.node_of(task, await swarm.client.nodes.list())


async def volume_names(swarm, node) -> list[str]:
    return [volume.name for volume in await swarm.client.on_node(node.name).volumes.list()]


async def stop_and_check_rows(swarm, node, tmp_path: Path) -> None:
    await swarm.manager.cli("service", "scale", "shop_db=0")

    async def has_stopped():
        return not any(task.occupies_node for task in await swarm.client.tasks.list())

    await swarm.until(has_stopped, what="the writer has stopped")
    rows = (data_dir(node) / "rows").read_text().split()
    assert rows == [str(number) for number in range(1, len(rows) + 1)]
    acknowledged = (tmp_path / "rows.sock").read_text().split()
    assert len(set(acknowledged)) == len(acknowledged) and set(acknowledged) <= set(rows)


async def test_a_volume_is_moved_exported_and_imported_intact(tmp_path):
    async with OverlaySwarm(3) as swarm:
        cli = swarm.manager.cli
        home, other = await deploy(swarm, tmp_path)
        add_special_files(data_dir(home))
        expected = describe(data_dir(home))

        await cli("user", "create", "auditor")  # starts the audit log
        refused = await cli("volume", "move", VOLUME, "--to", swarm.manager.name, check=False)
        assert "shop_db cannot run there" in refused.err
        moved = await cli("volume", "move", VOLUME, "--to", other.name)
        assert f"from node {home.name} to node {other.name}, which stops shop_db.1 briefly" in moved.out
        assert await current_node(swarm) is other
        assert "volume_sent_directly" in home.log()
        assert describe(data_dir(other)) == expected
        assert (await volume_names(swarm, home), await volume_names(swarm, other)) == ([], [VOLUME])
        assert "move: completed" in (await cli("events", "--since", "1", "--until", "0s")).out
        await stop_and_check_rows(swarm, other, tmp_path)

        await cli("volume", "export", VOLUME, "-o", str(archive := tmp_path / "rows.tar"))
        packed = gzip.compress(archive.read_bytes())
        corrupt = await cli("volume", "import", "copy", "--node", home.name, stdin=packed[:-8] + bytes(8), check=False)
        assert corrupt.status == 1 and "the archive" in corrupt.err
        await cli("volume", "import", "copy", "--node", home.name, stdin=packed)
        assert describe(data_dir(home, "copy")) == expected

        await cli("service", "scale", "shop_db=1")
        (data_dir(other) / "files" / "same").unlink()
        assert "The previous data is kept" in (await cli("volume", "import", "-y", VOLUME, str(archive))).out
        assert await current_node(swarm) is other
        assert describe(data_dir(other)) == expected

        audit = (await cli("audit")).out
        assert all(call in audit for call in ("MoveVolume", "ImportVolume", "VolumeData.Export"))


async def test_a_node_is_drained_with_its_data_and_the_stack_is_removed_with_it(tmp_path):
    async with OverlaySwarm(3) as swarm:
        cli = swarm.manager.cli
        home, other = await deploy(swarm, tmp_path)
        declined = await cli("node", "drain", home.name, stdin=b"n\n", check=False)
        assert f"shop_db.1 will not run, because its data (volume {VOLUME}) stays" in declined.out
        assert (declined.status, await current_node(swarm)) == (1, home)
        with swarm.dropping(home, f"ip saddr {other.address} tcp dport 29999"):
            drained = await cli("node", "drain", "--move-volumes", home.name, stdin=b"y\n")
        assert other.log().count("volume_relayed_by_leader") == 1 and "volume_sent_directly" not in home.log()
        assert drained.out.endswith(f"{home.name}: drained\n")
        assert await current_node(swarm) is other
        await stop_and_check_rows(swarm, other, tmp_path)

        script = "head -n 2 /d/rows; echo problem >&2; printf %s $(cat) last; exit 3"
        for flags, last in (((), "inputlast"), (("--no-attach",), "last")):
            ran = await cli("service", "run", *flags, "shop_db", "--", "sh", "-c", script, stdin=b"input", check=False)
            assert (ran.status, ran.out.split(), ran.err) == (3, ["1", "2", last], "problem\n")
        assert [one.service.name for one in await swarm.client.services.list()] == ["shop_db"]

        await cli("node", "update", "--availability", "active", home.name)
        await cli("volume", "export", VOLUME, "-o", str(archive := tmp_path / "rows.tar"))
        await cli("volume", "import", VOLUME, "--node", home.name, str(archive))  # a new copy, of the same stack
        await swarm.client.on_node(other.name).volumes.create("shop_external")
        kept = await cli("stack", "rm", "--volumes", "shop", stdin=b"n\n", check=False)
        assert f"{VOLUME} on node {other.name}" in kept.out and await swarm.client.services.list()
        await cli("stack", "rm", "--volumes", "--yes", "shop")
        assert (await volume_names(swarm, home), await volume_names(swarm, other)) == ([], ["shop_external"])


async def test_a_move_survives_killed_processes(tmp_path):
    async with OverlaySwarm(3) as swarm:
        home, other = await deploy(swarm, tmp_path)
        (data_dir(home) / "large").write_bytes(content := os.urandom(20 * 1024 * 1024))
        transfers = swarm.client.transfers
        transfer = await transfers.move(VOLUME, to_node=other.name)
        await swarm.until(data_dir(other, transfer.staging_name(VOLUME)).exists, what="the copy has begun")
        other.kill("worker")

        async def has_stopped_the_task():
            return (await transfers.list())[0].step is not TransferStep.COPYING

        await swarm.until(has_stopped_the_task, what="the first copy is complete")
        swarm.manager.kill("manager")
        assert not (await transfers.wait(transfer.id)).error
        assert await current_node(swarm) is other
        assert (data_dir(other) / "large").read_bytes() == content
        await stop_and_check_rows(swarm, other, tmp_path)
