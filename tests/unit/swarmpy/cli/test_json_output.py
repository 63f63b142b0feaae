"""`--format json` and `--exit-code`. The reports that the fake manager can serve are in testdata/cli/json.txt."""

import json

import click
import pytest
from msgspec.structs import replace

from swarmpy.client import LogBatch, LogLine
from swarmpy.deploy.route_checks import Probes
from swarmpy.errors import Code, SwarmError
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.cluster.reboot import NodeReboot, RebootStep
from swarmpy.model.cluster.upgrade import NodeUpgrade, Upgrade, UpgradeStep
from swarmpy.model.networking.route_status import RouteListing
from tests.support.command_tree import all_commands
from tests.unit.swarmpy.cli.test_interruption import returning
from tests.unit.swarmpy.cli.test_route_explain import NODE, ROUTE

REPORT_NOTHING = {
    "": "compose buildx completion help login logout",
    "alert": "add mute rm test unmute",
    "backup": "accept download rm run verify",
    "backup target": "add rm update",
    "builder": "prune",
    "config": "create rm update",
    "container": "attach commit cp create exec export kill pause prune rename restart rm run start stop unpause update "
    "wait",
    "context": "create rm update use",
    "dashboard": "publish serve",
    "image": "build import prune pull push rm save tag",
    "network": "connect create disconnect prune rm",
    "node": "add confirm-off demote drain promote replace-tasks rm uninstall update",
    "operation": "cancel",
    "route": "renew",
    "secret": "create rm rotate",
    "service": "abandon-data abort acknowledge cp create exec pause port-forward proceed promote purge-logs rebalance "
    "restart resume rm rollback run scale update",
    "sso": "add grant revoke rm update",
    "stack": "copy-data deploy end-isolation rm rollback wait",
    "swarm": "init join leave reconnect restore unlock update",
    "swarm snapshot": "restore save",
    "system": "dial-stdio prune restart-haproxy serve-status shutdown",
    "token": "create exchange revoke update",
    "user": "bundle create grant login logout revoke rm",
    "volume": "adopt cancel create export import move prune recover restore rm",
}
"""By group, the commands that act, relay a program's streams, or print help. All others report something."""
ISSUE = ClusterIssue("node_down/n2", "warning", "node", "n2", "n2", "node n2 is down")
MUTED = replace(ISSUE, muted_until=4e9)


def has_json_format(command):
    option = next((one for one in command.params if "--format" in one.opts), None)
    return option is not None and (not isinstance(option.type, click.Choice) or "text" in option.type.choices)


def documents(outcome):
    return [json.loads(line) for line in outcome.out.splitlines()]


def test_every_command_that_reports_has_json():
    without = {path for path, command in all_commands() if not has_json_format(command)}
    listed = {
        " ".join(("swarmpy", *group.split(), name)) for group, names in REPORT_NOTHING.items() for name in names.split()
    }
    assert without - listed == set(), "add `json_option` or `format_option`, or list the command in REPORT_NOTHING"
    assert listed - without == set()


@pytest.mark.parametrize(("issues", "status"), [([], 0), ([MUTED], 0), ([MUTED, ISSUE], 1)])
def test_only_an_issue_that_is_not_muted_sets_the_exit_code(manager, monkeypatch, issues, status):
    monkeypatch.setattr("swarmpy.client.cluster.ClusterCalls.issues", returning(issues))
    outcome = manager("swarmpy alert issues --exit-code --format json")
    assert (outcome.status, len(documents(outcome))) == (status, len(issues))
    assert manager("swarmpy alert issues").status == 0


@pytest.mark.parametrize("error", [SwarmError(Code.PERMISSION_DENIED, "no"), KeyError("a bug")])
def test_a_failure_to_check_is_not_an_issue(manager, monkeypatch, error):
    async def fail(_):
        raise error

    monkeypatch.setattr("swarmpy.client.cluster.ClusterCalls.issues", fail)
    outcome = manager("swarmpy alert issues --exit-code --format json")
    assert (outcome.status, outcome.out) == (3, "")
    assert manager("swarmpy alert issues").status == 1


def test_no_node_is_not_an_issue(shell):
    assert shell("swarmpy alert issues --exit-code").status == 3


def test_logs_of_both_streams_go_to_standard_output(manager, monkeypatch):
    line = LogLine("t1", "n1", 1.0, b"a\xff\x1b\r", stderr=True, partial=True, service="web", slot="1", node_name="one")

    async def search_logs(*_, **__):
        yield LogBatch(lines=(line, replace(line, data=b"b", starts_group=True)), warnings=("node two is down",))

    monkeypatch.setattr("swarmpy.client.Client.search_logs", search_logs)
    outcome = manager("swarmpy stack logs --grep a -C 1 --format json shop")
    assert [(one["Message"], one["Stream"], one["Partial"]) for one in documents(outcome)] == [
        ("a\ufffd\x1b\r", "stderr", True),
        ("b", "stderr", True),
    ]
    assert outcome.err == "Warning: node two is down\n"


def test_route_checks(manager, monkeypatch):
    monkeypatch.setattr("swarmpy.client.routes.Routes.list", returning(RouteListing((ROUTE,), (NODE,))))
    monkeypatch.setattr("swarmpy.cli.route.probes.probe", lambda *_: Probes((), "unknown name", {}))
    outcome = manager("swarmpy route explain --format json a.test")
    dns, node, *_ = documents(outcome)
    assert (outcome.status, dns["Subject"], dns["Outcome"], node["Outcome"]) == (1, "DNS", "failed", "ok")
    assert dns["Fix"].endswith("10.0.0.1")


def test_upgrade_status_has_the_same_fields_without_an_upgrade(manager, monkeypatch):
    failed = NodeUpgrade("id", "n1", UpgradeStep.FAILED, message="no space")
    found = []
    for upgrade in (None, Upgrade("upgrade", release_version="9.0.0", nodes=(failed,))):
        monkeypatch.setattr("swarmpy.client.upgrades.Upgrades.get", returning(upgrade))
        found += documents(manager("swarmpy swarm upgrade --format json"))
    assert found[0].keys() == found[1].keys()
    assert [(one["State"], one["Paused"]) for one in found] == [("none", False), ("upgrading", True)]
    assert [(one["Step"], one["Message"]) for one in found[1]["Nodes"]] == [("failed", "no space")]


def test_reboot_status(manager, cluster):
    assert manager("swarmpy node reboot --format json").out == ""
    cluster.put(replace(cluster.add_node("n2"), reboot=NodeReboot(RebootStep.REBOOTING, is_canceled=True)))
    (row,) = documents(manager("swarmpy node reboot --format json"))
    assert (row["Node"], row["Step"], row["Canceled"]) == ("n2", "rebooting", True)


def test_stack_config_keeps_numbers_as_written(shell):
    shell.stdin = "services: {a: {image: a, deploy: {replicas: 2}, environment: {A: 1.10, B: .inf, C: 0755}}}"
    for flags in ("", "--skip-interpolation"):
        (config,) = documents(shell(f"swarmpy stack config -c - --format json {flags}"))
        assert config["services"]["a"]["environment"] == {"A": "1.10", "B": ".inf", "C": "0755"}
        assert config["services"]["a"]["deploy"] == {"replicas": 2}
