"""Creates one of everything that a swarm stores, for `scripts/keep_state.py`.

node1 is the manager, whose state directory is archived. node2 and node3 are workers; node3 is the one with problems.
Every server that the nodes are given is on the loopback address of their own network namespace.
"""

from __future__ import annotations

import asyncio
import json
import shlex
import shutil
import socket
import struct
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from scripts.cluster import Cluster, Node, until
from swarmpy import __version__
from swarmpy.manager.membership.member_record import LOG_DIRECTORY
from swarmpy.model import adoption
from swarmpy.model.reboot import RebootStep
from swarmpy.model.service import RegistryAuth, SourceRevision
from swarmpy.model.spec import (
    STACK_LABEL,
    ContainerSpec,
    FileReference,
    NetworkAttachment,
    Placement,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import NodeState
from swarmpy.security.server_certificates import issue_internal, new_internal_root
from swarmpy.worker.machine.namespace import open_in
from tests.support.bind import PRIMARY, ZONE, credentials, named_command, new_key, write_zones
from tests.support.images import Entry, ImageBuilder, busybox_image, directory, write_layout_tar
from tests.support.installations import make_release
from tests.support.swarm import is_listening
from tests.support.swarm_images import upload
from tests.support.volume_plugin import VolumePluginServer

BACKUPS: Final = "backups"
"""The directory of the backup target, next to the nodes' directories."""
BACKED_UP: Final = "backed up"
"""The text of the file `saved` in the backup of the volume `ledger`."""

MACHINE_CODE: Final = bytes.fromhex("833c240175076a22580f05ebf96a075f6a3c580f05")
"""x86-64 code that calls exit(7) if it has an argument, and otherwise calls pause() forever."""

NODE_FILES: Final = {
    "node1": """\
[network]
address-pools = ["10.99.0.0/16"]

[containers]
allow-devices = ["/dev/fuse"]
volume-plugins = ["{root}/plugins"]

[reboot]
managed = false
""",
    "node2": "",
    "node3": "",
}
"""Each node's node.toml."""
NAT_ADDRESS: Final = "10.83.0.200"
NAT: Final = (
    "add table ip router; add chain ip router out { type nat hook postrouting priority 100; }; "
    f"add rule ip router out tcp dport 2377-2378 snat to {NAT_ADDRESS}"
)
FIREWALL: Final = "add table inet own; add chain inet own forward { type filter hook forward priority 0; policy drop; }"
STACK_FILE: Final = "services: {idle: {command: /bin/sleep 1000, deploy: {replicas: 0}, x-swarmpy: {runtime: process}}}"
INPUT_FIREWALL: Final = (
    "add table inet own; add chain inet own input { type filter hook input priority 0; policy drop; }; "
    "add rule inet own input accept"
)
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
    " --device /dev/fuse:/dev/own:r --ulimit nofile=100:200"
    " --placement-pref spread=node.labels.zone --placement-strategy binpack --generic-resource gpu=1"
    " --log-driver syslog --log-opt syslog-address=udp://127.0.0.1:5514 --network hidden"
    " --mount type=volume,source=remote,target=/remote,volume-driver=plugin,volume-opt=size=1g"
    " --mount type=volume,source=kept,target=/part,volume-subpath=part pause:1",
    "secret create uploaded {root}/pause.tar",
    "secret create variable {root}/client-secret",
    "service create -d --name variables --resolve-image never --replicas 0 --secret source=variable,env=KEY pause:1",
    "service create -d --process --name everywhere --mode global -- /bin/sleep 1000",
    "service create -d --process --name job --mode replicated-job --replicas 2 --max-concurrent 1 -- /bin/true",
    "service create -d --process --name job-everywhere --mode global-job -- /bin/true",
    "service create -d --process --name yearly --mode replicated-job --schedule '0 3 29 2 *'"
    " --schedule-timezone Europe/Berlin -- /bin/true",
    "run -d --name database --network own --stop-signal SIGKILL --restart unless-stopped"
    " --volume named:/named --volume /anonymous pause:1",
    "run --name stopped --network none --volume /anonymous pause:1 /pause now",
    "commit stopped committed:1",
    "service create -d --process --name failing --mode replicated-job --restart-condition none"
    f" --label {STACK_LABEL}=shop -- /bin/false",
    "service create -d --process --name single-copy --at-most-one --replicas 0 -- /bin/sleep 1000",
    "service update -d --allow-regressions --env-add VERSION=2 single-copy",
    "service create -d --process --name deaf --publish 8083:8000 -- /bin/sleep 1000",
    # Without an ACME email, no CA is contacted.
    "swarm update --route-http-port 8880 --route-https-port 8443 --route-constraint node.labels.zone==a"
    " --route-trusted-proxy 10.0.9.0/24 --route-access-log --route-large-headers"
    " --route-proxy-protocol-from 10.0.8.2 --route-proxy-protocol-http-port 8881"
    " --route-proxy-protocol-https-port 8444",
    "service create -d --process --name routed --constraint node.labels.zone==nowhere --tls internal"
    " --route shop.example/api:8000,strip-prefix,redirect-from=old.example,allow=10.0.0.0/8,hsts,timeout=5s"
    " --route secure.example/app:8443,scheme=https,sticky,http2=false,strip-prefix,keep-redirects"
    " --route plain.example:8000,tls=off,maintenance -- /bin/sleep 1000",
    "service create -q --process --name canary --publish 8081:8000/http --ready-cmd true --update-monitor 1s"
    " --before-update /bin/true --before-update-timeout 1m --update-deadline 1h --update-canary 1"
    " --update-canary-weight 5% --update-promote 5s --update-max-errors 2% --update-max-latency 1s"
    " -- /bin/sh -c 'exec busybox httpd -f -p $PORT'",
    "service update -q --env-add VERSION=2 canary",
    "service update -q --env-add VERSION=3 --update-promote manual --update-max-errors none"
    " --update-max-latency none canary",
    "service pause canary",
    "service create -d --process --name scaled --publish 8082:8000/http --constraint node.labels.zone==nowhere"
    " --replicas-min 1 --replicas-max 3 --scale-on requests=50 --idle-after 1h -- /bin/sleep 1000",
    "service update -d --replicas-min 2 scaled",
    "stack deploy -d -c {root}/compose.yaml shop",
    "user create --role viewer --stack shop-* anna",
    "token create --user anna --ttl never laptop",
    "user create --role log-reader --stack shop ben",
    "token create --role deployer --stack shop --allow port=8080,managers"
    " --quota replicas=20,cpus=4,memory=8g,images=1g --ttl 3650d ci",
    "swarm join-token --uses 2 worker",
    # The node has its own network namespace, here and in the tests. Nothing listens there, so the alerts stay queued.
    "alert add --webhook http://127.0.0.1:1/json",
    "alert add --webhook http://127.0.0.1:1/slack --format slack",
    "alert add --heartbeat http://127.0.0.1:1/heartbeat",
    "alert add --name team --webhook https://127.0.0.1:1/team --stack shop --severity critical"
    " --header 'Authorization: Bearer none' --ca-file {root}/ca.pem",
    "alert add --email ops@example.test --smtp 127.0.0.1:1 --smtp-user alerts@example.test --smtp-password none",
    "alert mute --service elsewhere --for 30d --comment 'has no node'",
    "alert mute --node node2 --for 30d",
    "route renew shop.example",
    "swarm update --log-retention 7300d --log-budget 100m",
    "service create -q --process --name talker --mode replicated-job --constraint node.hostname==node1"
    " -- /bin/echo last words",
    "service rm talker",
    "service create -d --process --name hungry --constraint node.hostname==node2 --limit-memory 16m"
    " --restart-delay 1s --restart-max-attempts 2 -- /usr/bin/tail /dev/zero",
)
CONTAINER: Final = "--resolve-image never --stop-signal SIGKILL --update-monitor 1s"
SPARE_NODE_COMMANDS: Final = (
    f"service create -q --name roaming {CONTAINER} --constraint node.hostname==node3"
    " --mount source=left,target=/left pause:1",
    "service update -q --constraint-rm node.hostname==node3 --constraint-add node.hostname==node2 roaming",
    "service create -q --process --name visitor --constraint node.hostname==node3 -- /bin/sleep 1000",
    "service update -q --constraint-rm node.hostname==node3 visitor",
    "node update --availability pause node3",
)
"""Commands that leave a volume and one task on node3, which then gets no other tasks."""
CREATE_MEMBERS: Final = (
    f"service create -d --name members {CONTAINER} --constraint node.hostname==node2 --replicas 3"
    " --replicas-max-per-node 2 --mount source=member-{{.Task.Slot}},target=/data pause:1"
)
"""Creates a service whose third member cannot be scheduled, so that updates wait for that member."""
BACKUP_COMMANDS: Final = (
    f"backup target add --quiet --keep-state 7300d main {{root}}/{BACKUPS}",
    f"service create -q --name ledger {CONTAINER} --label {STACK_LABEL}=shop"
    " --mount source=ledger,target=/data,volume-label=made=before --backup-schedule '0 3 29 2 *'"
    " --backup-keep 7300d --backup-mode live --backup-target main pause:1",
    f"service create -q --name dumped {CONTAINER} --mount source=dumped,target=/data"
    " --backup-dump /dump --backup-restore /load pause:1",
    "service create -d --name frozen --resolve-image never --replicas 0 --mount source=frozen,target=/data"
    " --backup-max-pause 20s pause:1",
)
TRANSFER_COMMANDS: Final = (
    "backup run ledger",
    "backup verify ledger",
    "volume restore ledger",
    "volume move --to node1 ledger",
    "volume import --node node1 imported {root}/pause.tar",
)
FAILING_COMMANDS: Final = ("backup run dumped", "volume move --from node1 --to node2 named")
"""Commands whose errors get stored: the image has no dump program, and a standalone container uses the volume."""
CREATE_STUCK: Final = (
    "service create -q --process --name stuck --replicas 4 --env NODE={{.Node.Hostname}} --update-monitor 1s"
    " --update-order start-first --ready-cmd '[ $NODE = node2 ]' -- /bin/sleep 1000"
)
"""Creates a service whose tasks become ready only on node2, so that a move to another node never ends."""
ISSUER_PORT: Final = 9400
CA_PORT: Final = 14000
USER_PORT: Final = 2376
TAKEN_PORT: Final = 8084
ACME_COMMANDS: Final = (
    f"swarm update --acme-directory https://localhost:{CA_PORT}/dir --acme-ca {{root}}/ca.pem"
    " --acme-email admin@shop.example",
    f"service update -d --route-add public.{ZONE}:8000,tls=acme routed",
)
DNS_COMMANDS: Final = (
    "secret create dns {root}/dns",
    f"swarm update --acme-dns ddns --acme-dns-zone {ZONE} --acme-dns-secret dns --acme-dns-wildcard *.{ZONE}",
)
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
    "swarm update --default-log-driver local --default-log-opt max-size=1m",
    "swarm update --autolock",
)
RUNNING: Final = {"web": "3/3", "box": "2/2", "files": "1/1", "everywhere": "2/2", "shop_web": "1/1"}
PASSWORD: Final = RegistryAuth(registry="registry.example:5000", username="somebody", password="none")
WITH_PASSWORD: Final = ServiceSpec(
    name="private",
    task=TaskSpec(
        container=ContainerSpec(
            image="registry.example:5000/app:1",
            open_stdin=True,
            secrets=(FileReference("uploaded", "/files", archive_part=1),),
        ),
        networks=(NetworkAttachment(target="back", driver_options={"option": "value"}),),
        placement=Placement(constraints=("node.labels.zone==nowhere",)),
    ),
)


def prepare_network(cluster: Cluster) -> None:
    """Put node3 behind NAT and a firewall that blocks its containers, both of which the managers record."""
    manager, node = cluster[0], cluster[2]
    subprocess.run([*manager.location.nsenter, "ip", "route", "add", NAT_ADDRESS, "via", node.address], check=True)
    subprocess.run([*node.location.nsenter, "nft", f"{NAT}; {FIREWALL}"], check=True)


async def populate(cluster: Cluster) -> None:
    """Create objects of every kind, some in a Raft snapshot and the rest in the log after it."""
    node, root = cluster.manager, cluster.root
    await _write_files(cluster)
    await node.cli("swarm", "update", "--defaults", "docker")  # `_deploy_project` switches to the safe defaults
    await _rename(cluster, cluster[1], "former")
    await _rename(cluster, cluster[1], "node2")
    await _upgrade(node, root)
    await _run_commands(node, SPARE_NODE_COMMANDS)
    await _run_commands(node, SETUP_COMMANDS)
    await node.client.services.create(WITH_PASSWORD, auth=PASSWORD)
    await _record_adoption(node)
    await _add_issuer(node)
    await _order_certificate(node, root)
    await _set_dns_provider(node, root)
    await _use_token(node)
    await _add_plugin_volume(node, root)
    await _add_swarm_images(node)
    await _back_up_and_move(cluster)
    await _lose_data(cluster)
    await _wait_for_member(node)
    await _begin_rebalance(node)
    await _take_port(cluster)
    await _deploy_project(node, root)
    await _import_wiki_images(cluster[1], root)
    await _update_and_roll_back(node, root)
    await _fail_deploys(node, root)
    await _begin_deploy(node, root)
    await until(lambda: _has_replicas(node, RUNNING), what="the services are running")
    await until(lambda: _has_alerts(node), what="an alert is stored")
    await _compact_log(node)
    await _run_commands(node, POST_SNAPSHOT_COMMANDS)
    await until(lambda: _has_replicas(node, RUNNING), what="the services are running again")
    await node.cli("service", "scale", "files=1")  # waits for the task with the new secret
    await _time_symptom(node)
    await _report_firewalls(cluster)
    await _begin_reboot(node, cluster[2])
    await node.cli("swarm", "update", "--firewall=false")  # the node that is down keeps its report
    # The rotation stays unfinished, waiting for the node that is down.
    await node.cli("swarm", "ca", "--rotate", "--disconnect-users", "--detach")
    for volume in await node.client.volumes.list():
        if not volume.driver:
            await asyncio.to_thread(Path(volume.mountpoint, "data").write_text, f"stored in {volume.name}")


async def _write_files(cluster: Cluster) -> None:
    """Write the files that the commands name, and give every node the image `pause:1`."""
    root = cluster.root
    (root / "settings").write_bytes(b"colour = red\n\x00\xff")
    (root / "changed").write_bytes(b"service = {{.Service.Name}}\n")
    (root / "compose.yaml").write_text(STACK_FILE)
    (root / "client-secret").write_text("secret")
    (root / BACKUPS).mkdir()
    ca = new_internal_root("sample", time.time())
    server = issue_internal(ca, "localhost", time.time())
    (root / "ca.pem").write_bytes(ca.cert_pem)
    (root / "server.pem").write_bytes(server.chain_pem + server.key_pem)
    write_layout_tar(root / "pause.tar", {"pause:1": _pause_image("kept").build({"Entrypoint": ["/pause"]})})
    for node in cluster.nodes:
        await node.cli("image", "import", str(root / "pause.tar"), "pause:1")


def _pause_image(empty_directory: str) -> ImageBuilder:
    return ImageBuilder().layer([directory(empty_directory), Entry("pause", _build_pause_binary(), 0o755)])


def _build_pause_binary() -> bytes:
    """Return a 141-byte static executable: an ELF header, one segment that maps the whole file, and the code."""
    top, start = 0x400000, 64 + 56
    size = start + len(MACHINE_CODE)
    magic = b"\x7fELF\x02\x01\x01".ljust(16, b"\0")
    header = struct.pack("<HHIQQQIHHHHHH", 2, 62, 1, top + start, 64, 0, 0, 64, 56, 1, 0, 0, 0)
    return magic + header + struct.pack("<IIQQQQQQ", 1, 5, 0, top, top, size, size, 4096) + MACHINE_CODE


async def _rename(cluster: Cluster, node: Node, hostname: str) -> None:
    async def is_recorded() -> bool:
        return any(row.name == hostname for row in await cluster.list_nodes())

    node.name = hostname
    await node.restart()
    await until(is_recorded, what="the node has its new name")


async def _upgrade(node: Node, root: Path) -> None:
    """Upgrade to another build of this same release."""
    archive = make_release(root / "rebuilt", __version__, code="# rebuilt")
    await node.cli("swarm", "upgrade", str(archive), "--snapshot", str(root / "before.snap"), timeout_s=180.0)
    await node.cli("swarm", "upgrade", "--finalize")


async def _record_adoption(node: Node) -> None:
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


async def _add_issuer(node: Node) -> None:
    async with _serving(node, ISSUER_PORT, sys.executable, "-m", "oidc_provider_mock", f"--port={ISSUER_PORT}"):
        await _run_commands(node, SSO_COMMANDS)


def _serving_ca(node: Node, root: Path) -> AbstractAsyncContextManager[Path]:
    """Run an ACME CA whose orders stay open, because it delays their validation for years."""
    pem, config = str(root / "server.pem"), root / "pebble.json"
    settings = {"listenAddress": f"127.0.0.1:{CA_PORT}", "certificate": pem, "privateKey": pem, "httpPort": 8880}
    config.write_text(json.dumps({"pebble": settings}))
    delayed = ("env", "PEBBLE_VA_SLEEPTIME=1000000000", "PEBBLE_WFE_NONCEREJECT=0")
    return _serving(node, CA_PORT, *delayed, "pebble", f"-config={config}", "-dnsserver=127.0.0.1:1")


async def _order_certificate(node: Node, root: Path) -> None:
    async with _serving_ca(node, root) as output:
        await _run_commands(node, ACME_COMMANDS)
        await until(lambda: "/chalZ/" in output.read_text(), what="the order is placed")
    await until(lambda: "certificate_failed" in node.log(), what="the CA is missed")


async def _set_dns_provider(node: Node, root: Path) -> None:
    """Set a DNS provider, and stop it once it has been checked and holds the challenge of an order."""
    key, directory = new_key(), root / "bind"
    directory.mkdir()
    write_zones(directory, "", "")
    (root / "dns").write_bytes(credentials(key) + f"name_servers={PRIMARY}".encode())
    async with _serving(node, 53, *named_command(directory, key)) as output, _serving_ca(node, root) as ca:
        await _run_commands(node, DNS_COMMANDS)
        await until(lambda: output.read_text().count("deleting an RR") >= 2, what="the provider is checked")
        await until(lambda: "/chalZ/" in ca.read_text(), what="the challenge is published")


async def _use_token(node: Node) -> None:
    await node.cli("swarm", "update", "--user-port", str(USER_PORT))
    token = (await node.cli("token", "create", "--role", "viewer", "--stack", "shop", "used")).out.strip()
    await _until_listening(node, node.address, USER_PORT)
    command = [*node.location.nsenter, sys.executable, "-m", "swarmpy", "service", "ls"]
    environ = {**node.environ, "SWARMPY_HOST": node.address, "SWARMPY_TOKEN": token}
    await asyncio.to_thread(subprocess.run, command, env=environ, check=True, stdout=subprocess.DEVNULL)

    async def is_recorded() -> bool:
        return any(token.last_used_at for token in await node.client.tokens.list())

    await until(is_recorded, what="the token's use is stored")


async def _add_plugin_volume(node: Node, root: Path) -> None:
    (data := root / "plugin-data").mkdir()
    with VolumePluginServer(root / "plugins" / "nas.sock", data):
        await node.cli("volume", "create", "--driver", "nas", "--opt", "size=1g", "--label", "made=before", "share")


async def _add_swarm_images(node: Node) -> None:
    """Upload an image that no service uses, and one that a service of a deployer's stack runs on the manager."""
    await upload(node.client, "shop", _pause_image("unused").build({}), name="unused", fingerprint="sha256:" + "3" * 64)
    uploaded = await upload(node.client, "shop", _pause_image("shipped").build({"Entrypoint": ["/pause"]}))
    container = ContainerSpec(image=uploaded.status.image.id, stop_signal="SIGKILL")
    task = TaskSpec(container=container, placement=Placement(constraints=("node.hostname==node1",)))
    spec = ServiceSpec(name="shop_web", labels={STACK_LABEL: "shop"}, task=task)
    await node.client.services.create(spec, source=SourceRevision(commit="1" * 40))
    await node.cli("service", "scale", "shop_web=1")  # waits for the task
    changed = replace(spec, task=replace(task, force_update=1))
    source = SourceRevision(commit="2" * 40, is_dirty=True)
    await node.client.services.update((await node.client.services.get(spec.name)).service, changed, source=source)


async def _back_up_and_move(cluster: Cluster) -> None:
    """Back up and restore a volume on node2, and move it to the manager."""
    node = cluster.manager
    await _run_commands(node, _while_paused("node1", BACKUP_COMMANDS))
    volume = await cluster[1].client.volumes.get("ledger")
    await asyncio.to_thread(Path(volume.mountpoint, "saved").write_text, BACKED_UP)
    await _run_commands(node, TRANSFER_COMMANDS)
    await _run_commands(node, FAILING_COMMANDS, statuses=(1,))


async def _lose_data(cluster: Cluster) -> None:
    """Delete a replica's volume from node2's disk, while the manager has another volume with that name."""
    node, worker = cluster.manager, cluster[1]
    create = f"service create -q --name bereft {CONTAINER} --volume-affinity require --mount src=lost,dst=/data pause:1"
    await _run_commands(node, (*_while_paused("node1", [create]), "service scale bereft=0", "volume create lost"))
    await asyncio.to_thread(Path((await node.client.volumes.get("lost")).mountpoint, "data").write_text, "other")
    await asyncio.to_thread(shutil.rmtree, Path((await worker.client.volumes.get("lost")).mountpoint).parent)
    await node.cli("service", "scale", "-d", "bereft=1")

    async def offers_the_other_copy() -> bool:
        return "adopt" in (await node.cli("alert", "issues", "--format", "json", check=False)).out

    await until(offers_the_other_copy, what="the data is missed")


async def _deploy_project(node: Node, root: Path) -> None:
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


async def _import_wiki_images(worker: Node, root: Path) -> None:
    """Give a worker two versions of an image with a shell. On the manager, they would double the archive's size."""
    for version in (1, 2):
        files = [directory("www"), Entry("www/index.html", b"%d" % version)]
        write_layout_tar(root / "wiki.tar", {f"wiki:{version}": busybox_image(files=files, Volumes={"/data": {}})})
        await worker.cli("image", "import", str(root / "wiki.tar"), f"wiki:{version}")


async def _deploy(node: Node, file: Path, text: str, *options: str, version: int = 1, status: int = 0) -> None:
    """Write a stack file, and deploy it as the stack that it is named after."""
    await asyncio.to_thread(file.write_text, text)
    command = ("stack", "deploy", "--resolve-image", "never", *options, "-c", str(file), file.stem)
    done = await node.cli(*command, environ={"VERSION": str(version)}, check=False, timeout_s=180.0)
    assert done.status == status, f"{file.stem}: {done.out}{done.err}"


async def _update_and_roll_back(node: Node, root: Path) -> None:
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


async def _fail_deploys(node: Node, root: Path) -> None:
    """Make two deploys fail: one in its backup, whose request stays stored, and one in its first start on new data."""
    await _deploy(node, root / "shelf.yaml", FAILING_DUMP_FILE)
    await _deploy(node, root / "shelf.yaml", FAILING_DUMP_FILE, version=2, status=1)
    await _deploy(node, root / "import.yaml", FAILING_IMPORT_FILE, status=1)
    await node.cli("service", "acknowledge", "import_db")


async def _begin_deploy(node: Node, root: Path) -> None:
    """Leave a deploy that waits for the promotion of a canary, after which it prunes a service and a config."""
    file = root / "blog.yaml"
    await _deploy(node, file, BLOG_FILE % "old: *common")
    await _deploy(node, file, BLOG_FILE % "", "--prune", version=2)


async def _time_symptom(node: Node) -> None:
    """Leave a pending verdict with a symptom. It lasts only ten minutes, so call this near the end."""
    create = "service create -d --process --name unheard --publish 8085:8000 --constraint node.hostname==node2"
    await _run_commands(node, [f"{create} -- /bin/sleep 1000"])

    async def is_timed() -> bool:
        verdict = (await node.client.services.get("unheard")).service.verdict
        return verdict is not None and bool(verdict.symptoms)

    await until(is_timed, what="the closed port is a symptom")


async def _report_firewalls(cluster: Cluster) -> None:
    """Have the nodes manage ufw. Each finds another firewall in charge, and only reports that."""
    for node in cluster.nodes:
        await asyncio.to_thread(subprocess.run, [*node.location.nsenter, "nft", INPUT_FIREWALL], check=True)
    await _run_commands(cluster.manager, ["swarm update --firewall"], statuses=(0, 1))

    async def are_reported() -> bool:
        return all(row.description.firewall for row in await cluster.list_nodes())

    await until(are_reported, what="the nodes report their firewalls")


async def _wait_for_member(node: Node) -> None:
    """Leave a service whose update waits for a member, after an earlier update that was told to proceed."""

    async def is_waiting() -> bool:
        return (await node.client.services.get("members")).service.member_wait is not None

    async def has_proceeded() -> bool:
        return not await is_waiting()

    await _run_commands(node, [CREATE_MEMBERS])
    await until(lambda: _has_replicas(node, {"members": "2/3"}), what="two members are running")
    await node.cli("service", "update", "-d", "--env-add", "VERSION=2", "members")
    await until(is_waiting, what="the update waits for a member")
    await node.cli("service", "proceed", "members")
    await until(has_proceeded, what="the update proceeds")
    await until(lambda: _has_replicas(node, {"members": "2/3"}), what="two members are running again")
    await node.cli("service", "update", "-d", "--env-add", "VERSION=3", "members")
    await until(is_waiting, what="the next update waits")


async def _begin_rebalance(node: Node) -> None:
    await _run_commands(node, (*_while_paused("node1", [CREATE_STUCK]), "service rebalance -d stuck"))


async def _take_port(cluster: Cluster) -> None:
    """Keep node2 from serving a published port. The socket is closed when this process ends."""
    taken = open_in(cluster[1].location.netns, lambda: socket.create_server(("", TAKEN_PORT)))
    taken.detach()
    await cluster.manager.cli("service", "update", "-d", "--publish-add", f"{TAKEN_PORT}:8000/http", "scaled")

    async def is_reported() -> bool:
        return bool((await cluster.client.nodes.get("node2")).unserved_ports)

    await until(is_reported, what="node2 reports the port")


async def _compact_log(node: Node) -> None:
    await node.cli("swarm", "update", "--snapshot-interval", "10")
    for number in range(20):
        await node.cli("node", "update", "--label-add", f"number={number}", "node2")
    snapshots = node.state_dir / "manager" / LOG_DIRECTORY / "snap"
    await until(lambda: any(snapshots.glob("*.snap")), what="a snapshot exists")
    await node.cli("swarm", "update", "--snapshot-interval", "10000")


async def _begin_reboot(node: Node, worker: Node) -> None:
    """Leave a reboot whose node has not come back. A canceled reboot would end as soon as the node is down."""

    async def is_ordered() -> bool:
        return (await node.client.nodes.get(worker.name)).reboot_step is RebootStep.REBOOTING

    await node.cli("node", "reboot", "--detach", "--yes", "--force", worker.name)
    await until(is_ordered, what="the reboot is ordered")
    await asyncio.to_thread(worker.power_off)

    async def is_down() -> bool:
        return (await node.client.nodes.get(worker.name)).state is NodeState.DOWN

    await until(is_down, what="the node's silence has been stored, and has ended in its absence")


@asynccontextmanager
async def _serving(node: Node, port: int, *command: str) -> AsyncIterator[Path]:
    """Run a server in a node's network namespace, and yield the file with its output."""
    log = node.log_path.with_name(f"port-{port}.log")
    with log.open("wb") as output:
        server = await asyncio.create_subprocess_exec(*node.location.nsenter, *command, stdout=output, stderr=output)
    try:
        await _until_listening(node, "127.0.0.1", port)
        yield log
    finally:
        server.kill()
        await server.wait()


async def _until_listening(node: Node, address: str, port: int) -> None:
    await until(lambda: open_in(node.location.netns, lambda: is_listening(address, port)), what=f"port {port} is open")


def _while_paused(name: str, lines: Iterable[str]) -> tuple[str, ...]:
    """Return commands that run `lines` while a node gets no new tasks."""
    return (f"node update --availability pause {name}", *lines, f"node update --availability active {name}")


async def _run_commands(node: Node, lines: Iterable[str], statuses: Collection[int] = (0, 7)) -> None:
    """Run commands, and check their exit statuses. 7 is the status of `swarmpy run` with `/pause now`."""
    for line in lines:
        done = await node.cli(*shlex.split(line.replace("{root}", str(node.state_dir.parent))), check=False)
        assert done.status in statuses, f"{line}: {done.out}{done.err}"


async def _has_replicas(node: Node, replicas: Mapping[str, str]) -> bool:
    listed = (await node.cli("service", "ls", "--format", "{{.Name}} {{.Replicas}}")).out.splitlines()
    shown = dict(line.split(maxsplit=1) for line in listed)
    return all(shown[name].startswith(count) for name, count in replicas.items())


async def _has_alerts(node: Node) -> bool:
    return any(receiver.firing for receiver in await node.client.alerts.list())
