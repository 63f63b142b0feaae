"""Archives the state of a small cluster of this release, so that tests can check that later releases load it.

    python -m scripts.keep_state tests/testdata/states/level-9.tar.xz

The archive contains `node/`, the manager's state directory after a clean stop; `rows.json`, every row as this release
read it, including default values; and `saved.snap`, a snapshot saved with the CLI. From level 6 on it also contains
`local.json`, the node's local volumes, images, networks and containers, and `unlock-key`, since autolock is on. From
level 8 on the swarm has a mesh, and `backups/` is its backup target.

`scripts/sample_state/` creates the objects. No archive is written unless it has an instance of every stored type.
Needs root and the programs in `NEEDED`.
"""

from __future__ import annotations

import asyncio
import fcntl
import io
import json
import os
import shutil
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec

from scripts.cluster import Namespaces, Node
from scripts.sample_state.nodes import NODE_FILES, PROGRAMS, prepare_network
from scripts.sample_state.steps import populate
from scripts.sample_state.volumes import BACKUPS
from swarmpy import __version__
from swarmpy.manager.membership.member_record import LOG_DIRECTORY
from swarmpy.manager.raft.log.crypt import AesGcmCipher
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.manager.raft.log.key_file import key_file_path, load_or_create_key
from swarmpy.manager.recovery.source import read_log
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import TABLES
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.state_history import NewerState, StateMark
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.spec.fields import defaults
from swarmpy.security import identity, node_key
from tests.support import needs
from tests.support.installations import InstalledCluster, make_release

NODE, ROWS, SAVED, LOCAL, UNLOCK_KEY = "node", "rows.json", "saved.snap", "local.json", "unlock-key"
STATE_ROOT: Final = Path("/tmp/swarmpy-kept")
"""The parent of the nodes' directories. containerd identifies a node's containers by path, so tests use it too."""

CERT_LIFETIME_S: Final = 20 * 365 * 86400.0
"""The node certificate lasts as long as the root CA, so that the archived node can still start years later."""
TRANSIENT_FILES: Final = ("run", "lock", "reserve")
"""Entries of the state directory that are meaningless after a stop."""

_ONLY_WHILE_HALTED: Final = frozenset({NewerState, StateMark})
"""The stored types that no running swarm has, and so no archive."""

NEEDED: Final = ("containers", "mesh", "haproxy", "named", "pebble", "restic", "rsync")


@contextmanager
def locked_state_root() -> Iterator[None]:
    """Take the machine-wide lock on `STATE_ROOT`, and empty that directory."""
    lock = os.open(STATE_ROOT.with_suffix(".lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.rmtree(STATE_ROOT, ignore_errors=True)
        STATE_ROOT.mkdir()
        yield
    finally:
        os.close(lock)


async def main(archive: Path) -> None:
    if unmet := needs.unmet(*NEEDED):
        sys.exit(f"cannot create the archive: {needs.remedies(unmet)}")
    spec = ClusterSpec(node_cert_expiry_s=CERT_LIFETIME_S, mesh=MeshSpec(port=4700))
    cluster = InstalledCluster(spec, Namespaces(), STATE_ROOT)
    supervising = asyncio.create_task(cluster.supervise())  # a node blocks once too many notifications are unread
    try:
        _start_nodes(cluster)
        cluster.stopped.update(cluster.nodes)  # so that `supervise` does not restart a node that is powered off
        await cluster.form()
        try:
            await populate(cluster)
            await _describe(cluster.manager, cluster.root)
        finally:
            await cluster.close()
            await asyncio.to_thread(cluster.stop)
        state = read_state(cluster.manager.state_dir, read_unlock_key(cluster.root))
        _check_coverage(state)
        _pack(cluster.manager, state, archive)
    finally:
        supervising.cancel()
        await asyncio.to_thread(cluster.discard)
        shutil.rmtree(STATE_ROOT)


def _start_nodes(cluster: InstalledCluster) -> None:
    """Start the nodes from a release archive, so that they can be upgraded."""
    release, programs = make_release(cluster.root / "release", __version__), _link_programs(cluster.root / PROGRAMS)
    for name, settings in NODE_FILES.items():
        node = cluster.new_node(name=name)
        node.environ |= {"PATH": str(programs), "SWARMPY_CONTAINERD": ""}
        node.state_dir.mkdir(mode=0o711)
        (node.state_dir / "node.toml").write_text(settings.format(root=cluster.root))
        cluster.install(node, release)
    prepare_network(cluster)
    for node in cluster.nodes:
        node.start()


def _link_programs(directory: Path) -> Path:
    """Create the only directory on the nodes' PATH, with stubs for systemctl and ufw, and return it.

    The nodes reboot and manage firewalls, so they must not find the real programs.
    """
    directory.mkdir()
    for program in ("systemctl", "ufw"):
        (directory / program).write_text("#!/bin/sh\n")
        (directory / program).chmod(0o755)
    for program in needs.BASE_PROGRAMS.union(*(needs.NEEDS[name].programs for name in needs.expand(NEEDED))):
        if path := needs.locate(program):
            (directory / program).symlink_to(path)
    return directory


async def _describe(node: Node, root: Path) -> None:
    """Write the archive's files that are read from a running manager: the snapshot, unlock key and local objects."""
    await node.cli("swarm", "snapshot", "save", str(root / SAVED))
    (root / UNLOCK_KEY).write_text((await node.cli("swarm", "unlock-key", "--quiet")).out.strip())
    (root / LOCAL).write_text(json.dumps(await local_objects(node), indent=1))


async def local_objects(node: Node) -> dict[str, dict[str, Any]]:
    """Return what a node stores outside Raft and keeps across a restart, by kind and name."""

    async def listed(*args: str, name: str, value: str) -> dict[str, str]:
        lines = (await node.cli(*args, "--no-trunc", "--format", f"{name} {value}")).out.splitlines()
        return {key: rest for key, _, rest in (line.partition(" ") for line in lines)}

    containers: dict[str, dict[str, Any]] = {}
    for name in ("database", "stopped"):
        (inspected,) = json.loads((await node.cli("container", "inspect", name)).out)
        mounts = {mount["Destination"]: mount["Name"] for mount in inspected["Mounts"]}
        containers[name] = {"id": inspected["Id"], "hostname": inspected["Config"]["Hostname"], "volumes": mounts}
    mounted = {name for container in containers.values() for name in container["volumes"].values()}
    volumes = {
        volume.name: {"labels": volume.labels, "files": _files(Path(volume.mountpoint))}
        for volume in await node.client.volumes.list()
        # A service's anonymous volume is removed with its task.
        if not volume.driver and (not volume.task_id or volume.name in mounted)
    }
    return {
        "volumes": volumes,
        "containers": containers,
        "images": await listed("image", "ls", name="{{.Repository}}:{{.Tag}}", value="{{.ID}}"),
        "networks": await listed("network", "ls", name="{{.Name}}", value="{{.ID}}"),
    }


def _files(directory: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in directory.iterdir() if path.is_file()}


def _check_coverage(state: StoreState) -> None:
    """Exit unless every stored type has an instance. Print the fields that no instance sets to a non-default value."""
    found = [struct for table in TABLES for row in state.rows(table).all() for struct in _structs_in(row)]
    stored = {kind for table in TABLES for kind in _struct_types(msgspec.inspect.type_info(table.row))}
    for kind in sorted(stored, key=lambda kind: kind.__name__):
        instances = [instance for instance in found if type(instance) is kind]
        unset = [
            name
            for name, value in defaults(kind).items()
            if all(getattr(instance, name) == value for instance in instances)
        ]
        if unset:
            print(f"{kind.__name__} has only defaults in: {' '.join(unset)}")
    if missing := sorted(kind.__name__ for kind in stored - set(map(type, found)) - _ONLY_WHILE_HALTED):
        sys.exit(f"the state has no {', '.join(missing)}: create one in scripts/sample_state/")


def _structs_in(value: object) -> Iterator[msgspec.Struct]:
    if isinstance(value, msgspec.Struct):
        yield value
        value = msgspec.structs.astuple(value)
    elif isinstance(value, dict):
        value = tuple(value.values())
    for item in value if isinstance(value, tuple) else ():
        yield from _structs_in(item)


def _struct_types(annotation: msgspec.inspect.Type) -> Iterator[type]:
    """Yield the struct types nested in an annotation. msgspec's type info is made of structs, which are walked."""
    return (part.cls for part in _structs_in(annotation) if isinstance(part, msgspec.inspect.StructType))


def _pack(node: Node, state: StoreState, archive: Path) -> None:
    rows = json.dumps(dump_rows(state), indent=1).encode()

    def kept(info: tarfile.TarInfo) -> tarfile.TarInfo | None:
        below = info.name.partition("/")[2]
        return None if below in TRANSIENT_FILES else info

    archive.parent.mkdir(parents=True, exist_ok=True)
    with tarfile.open(archive, "w:xz", preset=9) as tar:
        rows_info = tarfile.TarInfo(ROWS)
        rows_info.size = len(rows)
        tar.addfile(rows_info, io.BytesIO(rows))
        for name in (SAVED, LOCAL, UNLOCK_KEY, BACKUPS):
            tar.add(STATE_ROOT / name, name)
        tar.add(node.state_dir, NODE, filter=kept)


def read_unlock_key(directory: Path) -> str:
    """Return the unlock key of an unpacked archive; empty if its manager is not locked."""
    path = directory / UNLOCK_KEY
    return path.read_text() if path.exists() else ""


def read_state(state_dir: Path, unlock_key: str = "") -> StoreState:
    """Return the stored state of a stopped manager."""
    stored_identity, raft = identity.load(state_dir), state_dir / "manager" / LOG_DIRECTORY
    assert stored_identity is not None, f"{state_dir} is not part of a swarm"
    stored = node_key.read(state_dir)
    key = stored.decrypt(unlock_key) if stored is not None else b""
    assert key is not None, f"the unlock key does not open {state_dir}"
    path = key_file_path(raft)
    sealer = AesGcmCipher((load_or_create_key(path, os.urandom, must_exist=True, node_key=key),), os.urandom, path)
    return read_log(OsDisk(), raft, sealer, stored_identity.cluster_id).state


def dump_rows(state: StoreState) -> dict[str, dict[str, Any]]:
    """Return all rows by table and id as JSON-compatible values, with all their fields."""
    return {
        table.name: {row.id: _to_builtins_with_defaults(row) for row in state.rows(table).all()} for table in TABLES
    }


def _to_builtins_with_defaults(value: Any) -> Any:
    """Convert a model value to built-in types. Unlike `msgspec.to_builtins`, include fields with default values."""
    if isinstance(value, msgspec.Struct):
        return {name: _to_builtins_with_defaults(getattr(value, name)) for name in value.__struct_fields__}
    if isinstance(value, dict):
        return {str(msgspec.to_builtins(key)): _to_builtins_with_defaults(each) for key, each in value.items()}
    if isinstance(value, tuple | list | frozenset):
        return [_to_builtins_with_defaults(each) for each in value]
    return msgspec.to_builtins(value)


if __name__ == "__main__":
    with locked_state_root():
        asyncio.run(main(Path(sys.argv[1])))
