"""The writing RPCs that the model does not call, each with the reason. Any other must be served in some seed."""

from __future__ import annotations

from swarmpy.model.access.users import Role
from swarmpy.rpc.policy import PACKAGE, POLICIES, Audit, Policy, Runs, Users

_EXEMPTIONS = {
    "it only reads, on the leader": {"Control": "AskNameServer", "Restores": "FindLostData"},
    "it changes who may call, and no task, node or volume": {
        "Access": "CreateUser UpdateUser RemoveUser CreateToken UpdateToken RevokeToken",
        "Sso": "AddIssuer UpdateIssuer RemoveIssuer",
        "Control": "AddJoinToken RotateJoinToken",
    },
    "it changes only where alerts go": {"Alerts": "AddReceiver RemoveReceiver TestReceiver Mute Unmute"},
    "the simulated nodes have no certificates, keys, networks or logs": {
        "Control": "RotateRoot RotateUnlockKey CreateNetwork SetNetworkIpv6 RemoveNetwork",
        "Routes": "ForceRenewal",
        "Logs": "PurgeLogs",
    },
    "configs share their code with secrets, and one that is in use cannot be removed": {
        "Control": "CreateConfig UpdateConfig RemoveConfig RemoveSecret"
    },
    "the model removes no node that has data; test_node_data.py and test_backups.py remove and replace some": {
        "Restores": "AdoptData",
    },
    "the simulated nodes have no Docker; test_adopt_compose.py and `make apps PART=adopt` use a real one": {
        "Adoptions": "SetAdoption",
        "NodeAdoptions": "InspectProject PullImage SaveImage TakeOver",
    },
    "test_node_data.py runs commands during moves and outages": {"Control": "RunCommand"},
    "the simulation has no rebalancer, which moves only tasks without data": {"Control": "RebalanceService"},
    "the model's deployed stack has no backups; test_updates.py has scenarios, with killed leaders": {
        "Restores": "RestoreStack"
    },
    "the model keeps its one target and all backups; test_backup_owners.py has scenarios for these": {
        "Backups": "RemoveTarget DeleteBackups AcceptVolume"
    },
    "a node serves it, and the model applies its effect to the simulated disks": {
        "Volumes": "Create Remove Prune RemoveOfStack",
        "VolumeData": "Export Import",
        "NodeReleases": "CheckUpload UploadArchive DiscardArchive",
    },
    "a node serves it, and the managers take no decision from it": {
        "TaskAccess": "Exec Dial",
        "Containers": "Create Start Stop Restart Kill Pause Unpause Rename Update Remove Connect Disconnect Wait "
        "Attach Commit CopyIn CopyOut",
        "Images": "Pull Push Tag Remove Prune Load Save Login Resolve Tags Search",
        "LocalNetworks": "Create Remove",
    },
}

EXEMPT_METHODS = {
    f"{service}/{name}": reason
    for reason, services in _EXEMPTIONS.items()
    for service, names in services.items()
    for name in names.split()
}


def writing_methods() -> set[str]:
    """Return the methods with which a user may change something, as far as their policies show."""
    return {method.removeprefix(PACKAGE) for method, policy in POLICIES.items() if _may_write(policy)}


def _may_write(policy: Policy) -> bool:
    is_for_users = policy.users is not Users.NONE and policy.user_port
    is_audited_on_node = policy.runs is Runs.NODE and policy.audit is not Audit.CHANGES
    needs_more_than_reading = policy.role not in (Role.VIEWER, Role.LOG_READER)
    return is_for_users and needs_more_than_reading and (policy.runs is Runs.LEADER or is_audited_on_node)
