"""Tests of the node's hostname."""

from __future__ import annotations

from swarmpy.model.spec.service_spec import Mount
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.machine.hostname import NodeHostname


def test_name_follows_the_machine_until_a_mount_depends_on_it(tmp_path):
    (tmp_path / "worker").mkdir()
    node_env, names = NodeEnvironment(tmp_path, "", "", "one", "boot", follows_hostname=True), ["one"]
    hostname = NodeHostname(node_env, lambda: names[-1])
    names.append("two")
    hostname.refresh([Mount(source="data", target="/data")])
    assert (hostname.value, hostname.problem) == ("two", "")

    names.append("three")
    hostname.refresh([Mount(source="data-{{ .Node.Hostname }}", target="/data")])
    rebooted = NodeHostname(node_env, lambda: names[-1])
    assert (hostname.value, rebooted.value) == ("two", "two")
    assert "keeps the hostname two" in rebooted.problem

    (tmp_path / "worker" / "hostname").unlink()
    rebooted.refresh([])
    assert rebooted.value == "three"
