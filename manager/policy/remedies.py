"""The commands that fix issues.

An issue's text and its list of commands are built from the same `Remedy` objects, so they agree. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import Remedy
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.endpoints import PublishMode, ServicePort
from swarmpy.model.states import enum_name
from swarmpy.model.storage.backup import BackupStatus, BackupWork
from swarmpy.model.storage.backup_target import BackupTarget
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.rollout_status import RolloutAction

CANCEL_REBOOTS: Final = Remedy(("node", "reboot", "--cancel"), "cancel all reboots that have not happened yet")
CANCEL_CONVERSION: Final = Remedy(("operation", "cancel", "conversion"), "switch no more nodes to the mesh")
DECLINE_MESH: Final = Remedy(("swarm", "update", "--mesh=false"), "leave the traffic between nodes unencrypted")
CONVERT_TO_MESH: Final = Remedy(("swarm", "update", "--mesh"), "list what a conversion to the mesh stops, and start it")
RESUME_CONVERSION: Final = Remedy(("swarm", "update", "--mesh", "--yes", "--detach"), "resume the conversion")
FINALIZE_UPGRADE: Final = Remedy(("swarm", "upgrade", "--finalize"), "keep the new release")
RESUME_UPGRADE: Final = Remedy(("swarm", "upgrade", "--resume"), "retry the node, and continue the upgrade")
ROLL_BACK_UPGRADE: Final = Remedy(("swarm", "upgrade", "--rollback"), "return every node to its previous release")
UPGRADE_OLD_NODES: Final = Remedy(
    ("swarm", "upgrade", "--assemble"), "upgrade the nodes that do not run the CLI's release"
)
ACCEPT_OLDER_STATE: Final = Remedy(
    ("swarm", "update", "--accept-older-state"), "give up the changes since the managers' state", gives_up_data=True
)


def publish_options(port: ServicePort) -> dict[str, object]:
    """Return the options of `--publish` that describe a TCP port, without its `allow` list."""
    options = {"published": port.published, "target": port.target, "address": port.address, "name": port.name}
    options["mode"] = "host" if port.mode is PublishMode.HOST else ""
    options["protocol"] = "http" if port.app_protocol else ""
    options["proxy-protocol"] = f"v{port.proxy_protocol}" if port.proxy_protocol else ""
    return {key: value for key, value in options.items() if value}


def publish_value(port: ServicePort, source: str) -> str:
    return ",".join(f"{key}={value}" for key, value in (publish_options(port) | {"allow": source}).items())


def allow_port(service_name: str, port: ServicePort, source: str) -> Remedy:
    """Return the command that gives a published TCP port an `allow` list, and keeps the port's other options."""
    description = f"allow {source} clients on port {port.published or port.target}"
    return Remedy(("service", "update", "--publish-add", publish_value(port, source), service_name), description)


def activate_node(view: StoreView, node: Node) -> Remedy:
    command = ("node", "update", "--availability", "active", node_ref(view, node))
    return Remedy(command, f"let node {node.name} run tasks again")


def retry_reboot(view: StoreView, node: Node) -> Remedy:
    """Return the command that retries a reboot. It has `--yes`, since an admin has already confirmed this reboot."""
    return Remedy(("node", "reboot", "--yes", node_ref(view, node)), f"retry the reboot of node {node.name}")


def replace_tasks(view: StoreView, nodes: Iterable[Node]) -> Remedy:
    command = ("node", "replace-tasks", *(node_ref(view, node) for node in nodes))
    return Remedy(command, "replace the tasks now, without waiting for the network")


def confirm_off(view: StoreView, node: Node) -> Remedy:
    description = f"confirm that node {node.name} is off; if it is not, two copies run"
    return Remedy(("node", "confirm-off", node_ref(view, node)), description)


def keep_machine(view: StoreView, node: Node, machine: str, *, is_clone: bool) -> Remedy:
    command = ("node", "update", "--keep-machine", machine, node_ref(view, node))
    description = f"switch to the machine at {machine} and its data" if is_clone else f"keep the machine at {machine}"
    return Remedy(command, description, gives_up_data=is_clone)


def restart(service: str) -> Remedy:
    return Remedy(("service", "restart", "--detach", service), "restart the service's tasks")


def kill_unhealthy(service: str) -> Remedy:
    command = ("service", "update", "--detach", "--kill-unhealthy", service)
    return Remedy(command, "from now on, stop an unhealthy task without waiting for a successor")


def proceed(service: str) -> Remedy:
    return Remedy(("service", "proceed", service), "stop members although others are missing, which can cost a quorum")


def control_update(service: str, action: RolloutAction) -> Remedy:
    description = "cancel the update" if action is RolloutAction.ABORT else "continue the update"
    return Remedy(("service", enum_name(action), service), description)


def acknowledge_data(service: str) -> Remedy:
    description = "accept that the data which was left behind is no longer used"
    return Remedy(("service", "acknowledge", service), description, gives_up_data=True)


def acknowledge_files(service: str) -> Remedy:
    description = "accept that an update or a move leaves these files behind"
    return Remedy(("service", "acknowledge", service), description, gives_up_data=True)


def acknowledge_written_files(service: str) -> Remedy:
    return Remedy(("service", "acknowledge", service), "accept where its written files are")


def accept_half_initialized(service: str) -> Remedy:
    return Remedy(("service", "acknowledge", service), "accept the data as it is")


def abandon_data_of(replica: str) -> Remedy:
    return Remedy(("service", "abandon-data", replica), f"start {replica} without its data", gives_up_data=True)


def restore_volumes(volumes: Iterable[str]) -> Remedy:
    description = "restore the last good backup, which loses the later writes"
    return Remedy(("volume", "restore", *volumes), description, gives_up_data=True)


def use_copies(view: StoreView, volumes: Iterable[str], node: Node, *, is_newer: bool) -> Remedy:
    command = ("volume", "adopt", "--node", node_ref(view, node), *volumes)
    return Remedy(command, f"use the copy on node {node.name}", gives_up_data=not is_newer)


def cancel_transfer(transfer: VolumeTransfer) -> Remedy:
    return Remedy(("volume", "cancel", transfer.volumes[0]), f"cancel the {transfer.kind}")


def cancel_deploy(operation_id: str) -> Remedy:
    return Remedy(("operation", "cancel", operation_id), "stop the deploy, and undo its changes")


def run_backup(status: BackupStatus, work: BackupWork = BackupWork.BACKUP) -> Remedy:
    """Return the command that runs a backup or read-back now.

    No command backs up only the swarm's state, so the command returned for a state backup covers all volumes too.
    """
    command = ("backup", "run" if work is BackupWork.BACKUP else "verify", *filter(None, [status.service]))
    return Remedy(command, "make a backup now" if work is BackupWork.BACKUP else "verify the backups now")


def cancel_backup(status: BackupStatus, work: BackupWork) -> Remedy:
    return Remedy(("operation", "cancel", f"{work}/{status.id}"), f"cancel the {work.label}")


def cancel_restore_test(operation_id: str) -> Remedy:
    return Remedy(("operation", "cancel", operation_id), "cancel the restore test")


def accept_backups(volume: str) -> Remedy:
    return Remedy(("backup", "accept", volume), "accept its data", gives_up_data=True)


def accept_narrowing(volume: str) -> Remedy:
    return Remedy(("backup", "accept", volume), "accept the change", gives_up_data=True)


def choose_own_history(status: BackupStatus) -> Remedy:
    which = (status.volume,) if status.volume else ("--state", "--target", status.target)
    return Remedy(("backup", "accept", *which), "choose this swarm's backups", gives_up_data=True)


def resume_backups(target: BackupTarget) -> Remedy:
    description = "resume backups" + (", if the original swarm is gone" if target.other_owner else "")
    return Remedy(("backup", "target", "update", "--writable", target.name), description)


def node_ref(view: StoreView, node: Node) -> str:
    """Return how to refer to a node in a command line: by name, or by id if the name is ambiguous or unusable."""
    is_usable = view.count(NODES, "name", node.name) == 1 and node.name != "self" and not node.name.startswith("-")
    return node.name if node.name and is_usable else node.id
