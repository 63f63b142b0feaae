"""The order in which the sample's objects are created."""

from __future__ import annotations

import time
from typing import Final

from scripts.cluster import Cluster, Node, until
from scripts.sample_state import access, certificates, deploys, images, nodes, objects, services, volumes
from scripts.sample_state.commands import has_replicas, run_commands
from swarmpy.manager.membership.member_record import LOG_DIRECTORY
from swarmpy.security.server_certificates import issue_internal, new_internal_root
from tests.support.images import write_layout_tar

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


async def populate(cluster: Cluster) -> None:
    """Create objects of every kind, some in a Raft snapshot and the rest in the log after it."""
    node, root = cluster.manager, cluster.root
    await _write_files(cluster)
    await node.cli("swarm", "update", "--defaults", "docker")  # `deploy_project` switches to the safe defaults
    await nodes.rename(cluster, cluster[1], "former")
    await nodes.rename(cluster, cluster[1], "node2")
    await nodes.upgrade(node, root)
    await nodes.reboot_and_clone(cluster, cluster[1])
    await services.restart_without_manager(cluster)
    await run_commands(node, nodes.SPARE_NODE_COMMANDS)
    await objects.create_objects(node)
    await services.watch_release(node)
    await services.begin_handover(node)
    await services.keep_files(cluster)
    await deploys.record_adoption(node)
    await access.add_issuer(node)
    await certificates.order_certificate(node, root)
    await certificates.set_dns_provider(node, root)
    await access.use_token(node)
    await volumes.add_plugin_volume(node, root)
    await images.add_swarm_images(node)
    await volumes.back_up_and_move(cluster)
    await volumes.narrow_backups(node)
    await volumes.lose_data(cluster)
    await services.wait_for_member(node)
    await services.begin_rebalance(node)
    await nodes.take_port(cluster)
    await deploys.deploy_project(node, root)
    await deploys.send_directory(cluster)
    await deploys.change_project_file(cluster)
    await services.rescue_database(cluster)
    await deploys.deploy_directories(node, root)
    await services.keep_unhealthy_task(node)
    await images.import_wiki_images(cluster[1], root)
    await deploys.update_and_roll_back(node, root)
    await deploys.fail_deploys(node, root)
    await deploys.begin_deploy(node, root)
    await deploys.begin_rename(node, root)
    await until(lambda: has_replicas(node, RUNNING), what="the services are running")
    await until(lambda: _has_alerts(node), what="an alert is stored")
    await _compact_log(node)
    await run_commands(node, POST_SNAPSHOT_COMMANDS)
    await until(lambda: has_replicas(node, RUNNING), what="the services are running again")
    await node.cli("service", "scale", "files=1")  # waits for the task with the new secret
    await services.time_symptom(node)
    await nodes.report_firewalls(cluster)
    async with nodes.broken_rsync(cluster, cluster[2]):  # the node that goes down keeps its fault
        await nodes.begin_reboot(node, cluster[2])
    await node.cli("swarm", "update", "--firewall=false")  # the node that is down keeps its report
    # The rotation stays unfinished, waiting for the node that is down.
    await node.cli("swarm", "ca", "--rotate", "--disconnect-users", "--detach")
    await volumes.fill_volumes(node)


async def _write_files(cluster: Cluster) -> None:
    """Write the files that the commands name, and give every node the image `pause:1`."""
    root = cluster.root
    (root / "settings").write_bytes(b"colour = red\n\x00\xff")
    (root / "changed").write_bytes(b"service = {{.Service.Name}}\n")
    (root / "compose.yaml").write_text(objects.STACK_FILE)
    (root / "client-secret").write_text("secret")
    (root / volumes.BACKUPS).mkdir()
    ca = new_internal_root("sample", time.time())
    server = issue_internal(ca, "localhost", time.time())
    (root / "ca.pem").write_bytes(ca.cert_pem)
    (root / "server.pem").write_bytes(server.chain_pem + server.key_pem)
    write_layout_tar(root / "pause.tar", {"pause:1": images.pause_image("kept").build({"Entrypoint": ["/pause"]})})
    for node in cluster.nodes:
        await node.cli("image", "import", str(root / "pause.tar"), "pause:1")


async def _compact_log(node: Node) -> None:
    await node.cli("swarm", "update", "--snapshot-interval", "10")
    for number in range(20):
        await node.cli("node", "update", "--label-add", f"number={number}", "node2")
    snapshots = node.state_dir / "manager" / LOG_DIRECTORY / "snap"
    await until(lambda: any(snapshots.glob("*.snap")), what="a snapshot exists")
    await node.cli("swarm", "update", "--snapshot-interval", "10000")


async def _has_alerts(node: Node) -> bool:
    return any(receiver.firing for receiver in await node.client.alerts.list())
