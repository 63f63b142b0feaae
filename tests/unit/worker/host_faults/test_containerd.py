"""When containerd is restarted for an upgrade, and when it is a fault."""

from dataclasses import replace

import pytest

from swarmpy.worker.host_faults.containerd import STOPPED_AFTER_S, ContainerdObservation, ContainerdRestartPolicy
from swarmpy.worker.host_faults.running import ProcessState

UPGRADED = ContainerdObservation(ProcessState.OUTDATED, files="2.1")


@pytest.fixture
def policy():
    return ContainerdRestartPolicy("/own.sock", is_own=True)


def test_it_restarts_once_after_the_files_have_stopped_changing(policy):
    assert not policy.observe(replace(UPGRADED, files="half copied"), 0)
    assert not policy.observe(UPGRADED, 1)
    assert policy.observe(UPGRADED, 2)
    policy.record_restart(2)
    assert not policy.observe(UPGRADED, 3)
    assert not policy.is_waiting


@pytest.mark.parametrize("obstacle", [{"is_installing": True}, {"are_files_usable": False}])
def test_it_keeps_running_during_an_installation_and_beside_a_broken_program(policy, obstacle):
    assert not any(policy.observe(replace(UPGRADED, **obstacle), now_s) for now_s in (0, 1, 3600))
    assert policy.fault is None
    assert policy.observe(UPGRADED, 3601)


def test_another_programs_containerd_is_never_restarted():
    policy = ContainerdRestartPolicy("/run/containerd/containerd.sock", is_own=False)
    assert not any(policy.observe(UPGRADED, now_s, has_failed_start=True) for now_s in (0, 1, 3600))
    assert policy.fault.action == "restart the containerd that serves /run/containerd/containerd.sock"


def test_a_failed_start_is_a_fault_only_while_containerd_is_outdated(policy):
    current = ContainerdObservation(ProcessState.CURRENT)
    policy.observe(current, 0, has_failed_start=True)
    policy.observe(UPGRADED, 1)
    assert policy.fault is None
    policy.observe(UPGRADED, 2, has_failed_start=True)
    policy.observe(UPGRADED, 3)
    assert policy.fault.uses == ("containers",)
    policy.observe(current, 4)
    assert policy.fault is None


def test_a_downgrade_waits_for_a_reboot(policy):
    assert not any(policy.observe(replace(UPGRADED, is_downgrade=True), now_s) for now_s in (0, 1, 3600))
    assert (policy.fault.uses, policy.fault.action) == ((), "reboot the node when its tasks may restart")


def test_a_short_stop_is_no_fault(policy):
    stopped = ContainerdObservation(ProcessState.STOPPED)
    policy.observe(stopped, 0)
    policy.observe(stopped, STOPPED_AFTER_S - 1)
    assert policy.fault is None
    policy.observe(stopped, STOPPED_AFTER_S)
    assert policy.fault.problem == "is not running"


SILENT = ContainerdObservation(ProcessState.CURRENT, is_silent=True)


def restarts(policy, observation, start_s, end_s):
    """Observe every five seconds, and return the times of the restarts."""
    times = []
    for now_s in range(start_s, end_s, 5):
        if policy.observe(observation, now_s):
            policy.record_restart(now_s)
            times.append(now_s)
    return times


def test_tasks_leave_only_if_the_restart_of_a_hung_containerd_has_not_helped(policy):
    assert restarts(policy, SILENT, 0, 80) == [25]
    assert (policy.fault.problem, policy.fault.uses) == ("does not respond", ("containers",))
    assert restarts(policy, SILENT, 80, 700) == [625]
    assert policy.fault.uses == ("containers", "supervision")
    policy.observe(ContainerdObservation(ProcessState.CURRENT), 700)
    assert policy.fault is None


def test_tasks_also_leave_if_the_restarted_containerd_hangs_before_it_listens(policy):
    starting = replace(SILENT, state=ProcessState.STOPPED)
    assert restarts(policy, SILENT, 0, 30) == [25]
    assert not restarts(policy, starting, 30, 80)
    assert policy.fault.uses == ("containers",)
    assert not restarts(policy, starting, 80, 90)
    assert policy.fault.uses == ("containers", "supervision")


@pytest.mark.parametrize("excuse", ["is_working", "is_disk_suspect"])
def test_a_containerd_that_waits_for_the_cpu_or_the_disk_is_not_restarted(policy, excuse):
    overloaded = replace(SILENT, **{excuse: True})
    assert not restarts(policy, overloaded, 0, 300)
    assert policy.fault is None
    assert not restarts(policy, overloaded, 300, 3600)


@pytest.mark.parametrize("obstacle", [{"is_installing": True}, {"are_files_usable": False}, {"is_downgrade": True}])
def test_a_hung_containerd_is_restarted_only_where_an_upgrade_could(policy, obstacle):
    assert not restarts(policy, replace(SILENT, **obstacle), 0, 3600)
    assert policy.fault.problem == "does not respond"


def test_another_programs_hung_containerd_is_only_reported():
    policy = ContainerdRestartPolicy("/other.sock", is_own=False)
    assert not restarts(policy, SILENT, 0, 30)
    assert policy.fault.uses == ("containers", "supervision")
    assert policy.fault.action == "restart the containerd that serves /other.sock"


def test_a_hung_shim_postpones_the_restart_and_is_named(policy):
    assert [policy.observe(SILENT, now_s) for now_s in range(0, 30, 5)][-1]
    policy.postpone_restart(["db1"], 25)
    assert not restarts(policy, SILENT, 30, 40)
    assert policy.fault.uses == ("containers", "supervision")
    assert "task db1, whose shim hangs" in policy.fault.action
    assert restarts(policy, SILENT, 40, 50) == [40]
    assert policy.fault.uses == ("containers",)


def test_a_hung_shim_postpones_the_restart_for_an_upgrade_too(policy):
    assert [policy.observe(UPGRADED, now_s) for now_s in (0, 1)][-1]
    policy.postpone_restart(["db1"], 1)
    assert restarts(policy, UPGRADED, 5, 60) == [20]
