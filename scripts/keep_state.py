"""Archives the state of a small cluster of this release, so that tests can check that later releases load it.

    python -m scripts.keep_state tests/testdata/states/level-8.tar.xz

The archive contains `node/`, the manager's state directory after a clean stop; `rows.json`, every row as this release
read it, including default values; and `saved.snap`, a snapshot saved with the CLI. From level 6 on it also contains
`local.json`, the node's local volumes, images, networks and containers, and `unlock-key`, since autolock is on. Needs
root, containerd and runc.
"""

from __future__ import annotations

import asyncio
import io
import json
import os
import shlex
import shutil
import struct
import sys
import tarfile
from pathlib import Path
from typing import Any, Final

import msgspec

from scripts.cluster import Cluster, Namespaces, Node, until
from swarmpy.manager.membership.member_record import LOG_DIRECTORY
from swarmpy.manager.raft.log.crypt import AesGcmCipher
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.manager.raft.log.key_file import key_file_path, load_or_create_key
from swarmpy.manager.recovery.source import read_log
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import TABLES
from swarmpy.model.cluster import ClusterSpec
from swarmpy.model.service import RegistryAuth
from swarmpy.model.spec import ContainerSpec, NetworkAttachment, Placement, ServiceSpec, TaskSpec
from swarmpy.security import identity, node_key
from swarmpy.worker.machine.namespace import open_in
from tests.support.images import Entry, ImageBuilder, directory, write_layout_tar
from tests.support.swarm import is_listening

NODE, ROWS, SAVED, LOCAL, UNLOCK_KEY = "node", "rows.json", "saved.snap", "local.json", "unlock-key"
STATE_ROOT: Final = Path("/tmp/swarmpy-kept")
"""The parent of the nodes' directories. containerd identifies a node's containers by path, so tests use it too."""

CERT_LIFETIME_S: Final = 20 * 365 * 86400.0
"""The node certificate lasts as long as the root CA, so that the archived node can still start years later."""
TRANSIENT_FILES: Final = ("run", "lock")
"""Entries of the state directory that are meaningless after a stop."""

MACHINE_CODE: Final = bytes.fromhex("833c240175076a22580f05ebf96a075f6a3c580f05")
"""x86-64 code that calls exit(7) if it has an argument, and otherwise calls pause() forever."""

NODE_FILE: Final = """\
[network]
address-pools = ["10.99.0.0/16"]

[containers]
allow-devices = ["/dev/fuse"]
"""
STACK_FILE: Final = "services: {idle: {command: /bin/sleep 1000, deploy: {replicas: 0}, x-swarmpy: {runtime: process}}}"
SETUP_COMMANDS: Final = (
    "node update --label-add zone=a node1",
    "network create --attachable --label tier=back back",
    "network create --driver overlay --subnet 10.200.0.0/24 --opt mtu=1400 front",
    "network create --opt encrypted hidden",
    "network create --driver macvlan --subnet 10.201.0.0/24 --aux-address nas=10.201.0.9 --opt parent=eth0 lan",
    "swarm ca --rotate",
    "config create --label tier=back settings {root}/settings",
    "config create settings-2 {root}/settings",
    "service create -d --process --name web --replicas 3 --env COLOUR=red"
    " --label tier=front --update-parallelism 2 --stop-grace-period 2s -- /bin/sleep 1000",
    "service create -d --process --name listening --publish 8080:8000,protocol=http --publish 5353:53/udp"
    " --publish 9000:9000,mode=host --health-http :8000/well -- /bin/sleep 1000",
    "service create -d --process --name elsewhere --constraint node.labels.zone==nowhere --network back -- /bin/true",
    "service create -d --process --name done --restart-condition none -- /bin/false",
    "service create -d --name box --network name=back,alias=chest --replicas 2 --constraint node.hostname==node1"
    " --resolve-image never --stop-signal SIGKILL --mount type=volume,source=kept,target=/kept pause:1",
    "service create -d --name doors --resolve-image never --constraint node.labels.zone==nowhere"
    " --generic-resource gpu=0 --publish published=9001,target=80,mode=host"
    " --publish published=9002,target=80,mode=host pause:1",
    "run -d --name single --network back --stop-signal SIGKILL --restart unless-stopped pause:1",
    "run --name ended --network none --label made=before pause:1 /pause now",
    "swarm update --rebalance 24h",
    "secret create --label tier=back password {root}/settings",
    "config create --template-driver golang page {root}/settings",
    "network create --scope local --driver bridge --subnet 10.202.0.0/24 --label made=before own",
    "volume create --label made=before unused",
    "tag pause:1 registry.example:5000/pause:by-hand",
    "service create -d --name files --constraint node.hostname==node1 --resolve-image never --stop-signal SIGKILL"
    " --secret password --config source=page,target=/page,mode=0400"
    " --mount type=volume,source=slot-{{.Task.Slot}},target=/slot --mount type=volume,target=/anonymous pause:1",
    "service create -d --name options --resolve-image never --constraint node.labels.zone==nowhere --runtime crun"
    " --placement-pref spread=node.labels.zone --placement-strategy binpack --generic-resource gpu=1"
    " --log-driver syslog --log-opt syslog-address=udp://127.0.0.1:5514 --network hidden"
    " --mount type=volume,source=remote,target=/remote,volume-driver=plugin,volume-opt=size=1g"
    " --mount type=volume,source=kept,target=/part,volume-subpath=part pause:1",
    "service create -d --process --name everywhere --mode global -- /bin/sleep 1000",
    "service create -d --process --name job --mode replicated-job --replicas 2 --max-concurrent 1 -- /bin/true",
    "service create -d --process --name job-everywhere --mode global-job -- /bin/true",
    "service create -d --process --name yearly --mode replicated-job --schedule '0 3 29 2 *'"
    " --schedule-timezone Europe/Berlin -- /bin/true",
    "run -d --name database --network own --stop-signal SIGKILL --restart unless-stopped"
    " --volume named:/named --volume /anonymous pause:1",
    "run --name stopped --network none --volume /anonymous pause:1 /pause now",
    "commit stopped committed:1",
    "service create -d --process --name failing --mode replicated-job --restart-condition none -- /bin/false",
    # Without an ACME email, no CA is contacted.
    "swarm update --route-http-port 8880 --route-https-port 8443 --route-constraint node.labels.zone==nowhere"
    " --route-trusted-proxy 10.0.9.0/24 --route-access-log",
    "service create -d --process --name routed --constraint node.labels.zone==nowhere --tls internal"
    " --route shop.example/api:8000,strip-prefix,redirect-from=old.example,allow=10.0.0.0/8,hsts,timeout=5s"
    " --route secure.example/app:8443,scheme=https,sticky,http2=false,strip-prefix,keep-redirects"
    " --route plain.example:8000,tls=off,maintenance -- /bin/sleep 1000",
    "service create -q --process --name canary --publish 8081:8000/http --ready-cmd true --update-monitor 1s"
    " --before-update /bin/true --before-update-timeout 1m --update-deadline 1h --update-canary 1"
    " --update-canary-weight 5% --update-promote 5s --update-max-errors 2% --update-max-latency 1s -- /bin/sleep 1000",
    "service update -q --env-add VERSION=2 canary",
    "service update -q --env-add VERSION=3 --update-promote manual --update-max-errors none"
    " --update-max-latency none canary",
    "service pause canary",
    "service create -d --process --name scaled --publish 8082:8000/http --constraint node.labels.zone==nowhere"
    " --replicas-min 1 --replicas-max 3 --scale-on requests=50 --idle-after 1h -- /bin/sleep 1000",
    "stack deploy -d -c {root}/compose.yaml shop",
    "user create --role viewer --stack shop-* anna",
    "token create --user anna --ttl never laptop",
    "token create --role deployer --stack shop --allow port=8080,managers --quota replicas=20 --ttl 3650d ci",
    "swarm join-token --uses 2 worker",
    # The node has its own network namespace, here and in the tests. Nothing listens there, so the alerts stay queued.
    "alert add --webhook http://127.0.0.1:1/json",
    "alert add --webhook http://127.0.0.1:1/slack --format slack",
    "alert add --heartbeat http://127.0.0.1:1/heartbeat",
)
ISSUER_PORT: Final = 9400
SSO_COMMANDS: Final = (
    f"sso add --client-id swarm --client-secret-file {{root}}/client-secret acme http://127.0.0.1:{ISSUER_PORT}",
    "sso grant --group devs --role deployer --stack shop acme",
)
POST_SNAPSHOT_COMMANDS: Final = (
    "service update -d --env-add COLOUR=blue web",
    "config rm settings-2",
    "service scale -d done=2",
    "secret rotate password {root}/changed",
    "config update page {root}/changed",
    "swarm update --autolock",
)
RUNNING: Final = {"web": 3, "box": 2, "files": 1, "everywhere": 2}
PASSWORD: Final = RegistryAuth(registry="registry.example:5000", username="somebody", password="none")
WITH_PASSWORD: Final = ServiceSpec(
    name="private",
    task=TaskSpec(
        container=ContainerSpec(image="registry.example:5000/app:1", open_stdin=True),
        networks=(NetworkAttachment(target="back", driver_options={"option": "value"}),),
        placement=Placement(constraints=("node.labels.zone==nowhere",)),
    ),
)


async def main(archive: Path) -> None:
    spec = ClusterSpec(node_cert_expiry_s=CERT_LIFETIME_S)
    environ = {**os.environ, "SWARMPY_CONTAINERD": ""}
    STATE_ROOT.mkdir()
    cluster = Cluster(network=Namespaces(), spec=spec, root=STATE_ROOT, environ=environ)
    nodes = [cluster.new_node(), cluster.new_node()]
    nodes[0].state_dir.mkdir(mode=0o711)
    (nodes[0].state_dir / "node.toml").write_text(NODE_FILE)
    try:
        for node in nodes:
            node.start()
        await cluster.form()
        try:
            await _populate(cluster)
        finally:
            await cluster.close()
            await asyncio.to_thread(cluster.stop)
        _pack(nodes[0], cluster.root, archive)
    finally:
        await asyncio.to_thread(cluster.discard)
        shutil.rmtree(STATE_ROOT)


def _build_pause_binary() -> bytes:
    """Return a 141-byte static executable: an ELF header, one segment that maps the whole file, and the code."""
    top, start = 0x400000, 64 + 56
    size = start + len(MACHINE_CODE)
    magic = b"\x7fELF\x02\x01\x01".ljust(16, b"\0")
    header = struct.pack("<HHIQQQIHHHHHH", 2, 62, 1, top + start, 64, 0, 0, 64, 56, 1, 0, 0, 0)
    return magic + header + struct.pack("<IIQQQQQQ", 1, 5, 0, top, top, size, size, 4096) + MACHINE_CODE


async def _populate(cluster: Cluster) -> None:
    """Create objects of every kind, some in a Raft snapshot and the rest in the log after it."""
    node, image = cluster.manager, cluster.root / "pause.tar"
    (cluster.root / "settings").write_bytes(b"colour = red\n\x00\xff")
    (cluster.root / "changed").write_bytes(b"service = {{.Service.Name}}\n")
    (cluster.root / "compose.yaml").write_text(STACK_FILE)
    entries = [directory("kept"), Entry("pause", _build_pause_binary(), 0o755)]
    write_layout_tar(image, {"pause:1": ImageBuilder().layer(entries).build({"Entrypoint": ["/pause"]})})
    await node.cli("image", "import", str(image), "pause:1")
    for line in SETUP_COMMANDS:
        await _run_command(node, line, cluster.root)
    await _add_issuer(node, cluster.root)
    await node.client.services.create(WITH_PASSWORD, auth=PASSWORD)
    await until(lambda: _has_replicas(node, RUNNING), what="the services are running")
    await until(lambda: _has_alerts(node), what="an alert is stored")
    await node.cli("swarm", "update", "--snapshot-interval", "10")

    async def has_snapshot() -> bool:
        return any((node.state_dir / "manager" / LOG_DIRECTORY / "snap").glob("*.snap"))

    for number in range(20):
        await node.cli("node", "update", "--label-add", f"number={number}", "node2")
    await until(has_snapshot, what="a snapshot exists")
    await node.cli("swarm", "update", "--snapshot-interval", "10000")
    for line in POST_SNAPSHOT_COMMANDS:
        await _run_command(node, line, cluster.root)
    await until(lambda: _has_replicas(node, RUNNING), what="the services are running again")
    await node.cli("service", "scale", "files=1")  # waits for the task with the new secret
    await node.cli("swarm", "snapshot", "save", str(cluster.root / SAVED))
    (cluster.root / UNLOCK_KEY).write_text((await node.cli("swarm", "unlock-key", "--quiet")).out.strip())
    for volume in await node.client.volumes.list():
        await asyncio.to_thread(Path(volume.mountpoint, "data").write_text, f"stored in {volume.name}")
    (cluster.root / LOCAL).write_text(json.dumps(await local_objects(node), indent=1))


async def _add_issuer(node: Node, root: Path) -> None:
    """Set up single sign-on, for which a provider must respond in the node's network namespace."""
    (root / "client-secret").write_text("secret")
    command = (*node.location.nsenter, sys.executable, "-m", "oidc_provider_mock", f"--port={ISSUER_PORT}")
    provider = await asyncio.create_subprocess_exec(*command)

    async def has_started() -> bool:
        return open_in(node.location.netns, lambda: is_listening("127.0.0.1", ISSUER_PORT))

    try:
        await until(has_started, what="the provider listens")
        for line in SSO_COMMANDS:
            await _run_command(node, line, root)
    finally:
        provider.kill()
        await provider.wait()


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
        if not volume.task_id or volume.name in mounted  # a service's anonymous volume is removed with its task
    }
    return {
        "volumes": volumes,
        "containers": containers,
        "images": await listed("image", "ls", name="{{.Repository}}:{{.Tag}}", value="{{.ID}}"),
        "networks": await listed("network", "ls", name="{{.Name}}", value="{{.ID}}"),
    }


def _files(directory: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in directory.iterdir() if path.is_file()}


async def _run_command(node: Node, line: str, root: Path) -> None:
    args = shlex.split(line.replace("{root}", str(root)))
    done = await node.cli(*args, check=False)
    assert done.status in (0, 7), f"{line}: {done.err}"


async def _has_replicas(node: Node, replicas: dict[str, int]) -> bool:
    listed = (await node.cli("service", "ls", "--format", "{{.Name}} {{.Replicas}}")).out.splitlines()
    shown = dict(line.split(maxsplit=1) for line in listed)
    return all(shown[name].startswith(f"{count}/{count}") for name, count in replicas.items())


async def _has_alerts(node: Node) -> bool:
    return any(receiver.firing for receiver in await node.client.alerts.list())


def _pack(node: Node, root: Path, archive: Path) -> None:
    rows = json.dumps(dump_rows(read_state(node.state_dir, read_unlock_key(root))), indent=1).encode()

    def kept(info: tarfile.TarInfo) -> tarfile.TarInfo | None:
        below = info.name.partition("/")[2]
        return None if below in TRANSIENT_FILES else info

    archive.parent.mkdir(parents=True, exist_ok=True)
    with tarfile.open(archive, "w:xz", preset=9) as tar:
        rows_info = tarfile.TarInfo(ROWS)
        rows_info.size = len(rows)
        tar.addfile(rows_info, io.BytesIO(rows))
        for name in (SAVED, LOCAL, UNLOCK_KEY):
            tar.add(root / name, name)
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
    asyncio.run(main(Path(sys.argv[1])))
