"""The whole output of `stack deploy`, for good and bad releases."""

from __future__ import annotations

import threading

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client.services import Services
from swarmpy.deploy.rollout import group, watcher
from swarmpy.errors import Code, SwarmError
from swarmpy.model.endpoints import TargetPort
from swarmpy.model.history import HistoryEntry, VersionOutcome
from swarmpy.model.hook import HookRun, HookState
from swarmpy.model.service import SourceRevision, UpdateStatus, VersionOrigin
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.verdict import VerdictState, VersionVerdict
from swarmpy.reasons import Reason
from tests.support.control import NOW, run_all

STACK = """
x-fast: &fast {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
services:
  web: {image: "x:TAG", ports: ["8080:80"], deploy: *fast, environment: {KEY: "${SECRET_KEY}"}}
  db: {image: db, deploy: *fast}
"""


@pytest.fixture
def deploy(manager, cluster, monkeypatch):
    """Return a function that deploys a tag of `web`, whose fate `settle` decides."""
    monkeypatch.setattr(group, "FAILURE_GRACE_S", 0.0)
    manager.environ["SECRET_KEY"] = "k"

    def run(tag, settle=completes, flags=""):
        cluster.settle = lambda cluster, one: (settle if one.name == "s_web" else completes)(cluster, one)
        manager.stdin = STACK.replace("TAG", str(tag))
        return manager(f"swarmpy stack deploy --resolve-image never {flags} -c - s")

    return run


def set_status(cluster, service, state, message="", **fields):
    return cluster.put(
        replace(service, update_status=UpdateStatus(state, service.updated_at, message=message), **fields)
    )


def completes(cluster, service):
    run_all(cluster, service)
    set_status(cluster, service, UpdateState.COMPLETED)


def crash(cluster, service):
    task = cluster.run_task(service, 1)
    cluster.output.append(pb.LogLine(task_id=task.id, data=b"KeyError: X"))
    cluster.stop_task(task, "", state=TaskState.FAILED, error="exited with code 3")


def never_listens(cluster, service):
    for task in [one for one in cluster.tasks.values() if one.service_id == service.id]:
        cluster.stop_task(task, "replaced by an update")
    cluster.run_task(service, 1, closed_ports=(TargetPort(80),))
    set_status(cluster, service, UpdateState.COMPLETED)


def when_watched(cluster, monkeypatch, action):
    """Run `action` once the command has seen the first state of `s_web`."""
    original, done = watcher.RolloutWatcher._on_progress, threading.Event()

    def on_progress(self, progress):
        original(self, progress)
        if self.name == "s_web" and progress.done < progress.wanted and not done.is_set():
            done.set()
            action(cluster.find(cluster.services, "s_web", "service"))

    monkeypatch.setattr(watcher.RolloutWatcher, "_on_progress", on_progress)


def test_a_good_deploy_has_a_line_per_event_and_ends_with_the_url(deploy, cluster):
    deploy(1)
    done = deploy(2)
    web = cluster.find(cluster.services, "s_web", "service")
    assert (done.status, done.err) == (0, "")
    assert sorted(done.out.splitlines()[:2]) == ["Service s_db is up to date", f"Updating service s_web (id: {web.id})"]
    assert done.out.splitlines()[2:] == ["s_web: converged", "Deployed s in 0.0 s: http://127.0.0.1:8080"]


def test_a_new_service_is_monitored_even_if_the_managers_have_completed_its_release(deploy, cluster, monkeypatch):
    periods = []
    monkeypatch.setattr(
        watcher.RolloutWatcher, "_finish", lambda self, rollout: periods.append(rollout.progress.verified)
    )
    assert (deploy(1).status, periods) == (0, [False, False])


def test_a_quiet_deploy_prints_only_dockers_lines(deploy):
    assert {line.split()[0] for line in deploy(1, flags="-q").out.splitlines()} == {"Creating"}


def test_the_warning_about_an_unset_variable_is_repeated_at_the_end(deploy, manager):
    del manager.environ["SECRET_KEY"]
    first, last = deploy(1).err.splitlines()
    assert "SECRET_KEY is not set" in first
    assert last == "Warning: the variable SECRET_KEY is not set: this deploy used an empty string"


def test_a_successful_migration_is_reported_with_its_last_line(deploy):
    def migrates(cluster, service):
        run = HookRun(2, HookState.SUCCEEDED, started_at=NOW, ended_at=NOW + 3, last_lines=("Applying 0002... OK",))
        completes(cluster, replace(service, hook_run=run))

    deploy(1)
    assert "s_web: the before-update command succeeded in 3 s: Applying 0002... OK\n" in deploy(2, migrates).out


def test_a_failure_is_explained_once_the_automatic_rollback_has_restored_the_service(deploy, cluster, monkeypatch):
    def fails(cluster, service):
        cluster.stop_task(next(one for one in cluster.tasks.values() if one.service_id == service.id), "replaced")
        crash(cluster, service)
        origin = VersionOrigin(restored_from=1, source=SourceRevision("3f2a1c9" + "0" * 33))
        restored = replace(service, spec=service.previous_spec, previous_spec=None, spec_version=3, origin=origin)
        set_status(cluster, restored, UpdateState.ROLLBACK_STARTED, "the task failed")

    def restores(service):
        cluster.run_task(service, 1)
        set_status(cluster, service, UpdateState.ROLLBACK_COMPLETED)

    deploy(1)
    when_watched(cluster, monkeypatch, restores)
    done = deploy(2, fails)
    assert (done.status, "converged" in done.out) == (1, False)
    assert done.err.splitlines() == [
        "Error: service s_web was rolled back: the task failed",
        f"Last lines of s_web.1 (all of them: `swarmpy service logs {cluster.output[0].task_id}`):",
        "  | KeyError: X",
        "s_web (http://127.0.0.1:8080) is up: the previous version (1, commit 3f2a1c9) serves with 1 of 1 task.",
        "Fix the cause and deploy again; `swarmpy service ps s_web` lists the tasks.",
    ]


def test_a_rollback_that_ended_before_the_wait_began_is_explained_too(deploy, monkeypatch):
    def is_rejected(cluster, service):
        restored = replace(service, spec=service.previous_spec, previous_spec=None, spec_version=3)
        cluster.run_task(restored, 1)
        set_status(cluster, restored, UpdateState.ROLLBACK_COMPLETED, "rollback completed")

    async def history(self, ref):
        return [HistoryEntry("2", ref, 2, ServiceSpec(), outcome=VersionOutcome.ROLLED_BACK, message="no space left")]

    monkeypatch.setattr(Services, "history", history)
    deploy(1)
    error, cause, availability, _ = deploy(2, is_rejected).err.splitlines()
    assert error.startswith("Error: service s_web was rolled back")
    assert cause == "Cause: no space left"
    assert availability.startswith("s_web (http://127.0.0.1:8080) is up: ")


@pytest.mark.parametrize(
    ("code", "said"),
    [
        (Code.PERMISSION_DENIED, "The log of s_web.1 cannot be shown: anna may not read logs"),
        (Code.NOT_SUPPORTED, "For the log of s_web.1, run `swarmpy service logs task"),
    ],
)
def test_a_log_that_cannot_be_quoted_does_not_hide_the_failure(deploy, monkeypatch, code, said):
    async def refuse(self, ref):
        raise SwarmError(code, "anna may not read logs")

    def pauses(cluster, service):
        crash(cluster, service)
        set_status(cluster, service, UpdateState.PAUSED, "paused")

    monkeypatch.setattr("swarmpy.client.Client.quote_logs", refuse)
    deploy(1)
    assert deploy(2, pauses).err.startswith(f"Error: service s_web: paused\n{said}")


def judge(cluster, service, state, reason="", message=""):
    service = cluster.services[service.id]
    verdict = VersionVerdict(service.spec_version, state, reason, message, NOW, service.updated_at)
    cluster.put(replace(service, verdict=verdict))


def test_a_bad_verdict_fails_a_deploy_and_its_repetition(deploy):
    def is_bad(cluster, service):
        never_listens(cluster, service)
        judge(cluster, service, VerdictState.BAD, Reason.LISTENS_ELSEWHERE, "it listens on port 5000; correct that")

    for attempt in (deploy(1, is_bad), deploy(1)):
        assert (attempt.status, "s_web: converged" in attempt.out) == (1, False)
        assert attempt.err.startswith("Error: service s_web: it listens on port 5000; correct that\n")
        assert "s_web (http://127.0.0.1:8080) is DOWN: no task listens on its ports.\n" in attempt.err


def test_an_unused_port_of_a_good_version_is_a_warning(deploy):
    def is_good(cluster, service):
        never_listens(cluster, service)
        judge(cluster, service, VerdictState.GOOD)

    done = deploy(1, is_good)
    assert (done.status, done.out.splitlines()[-1]) == (0, "Deployed s in 0.0 s")
    assert done.err.startswith("Warning: service s_web serves none of its ports")


def test_a_crash_while_other_services_are_awaited_is_noticed(deploy, cluster, monkeypatch):
    finish = watcher.RolloutWatcher._finish

    def crash_afterwards(self, rollout):
        finish(self, rollout)
        if self.name == "s_web":
            crash(cluster, rollout.service)
            set_status(cluster, rollout.service, UpdateState.PAUSED, "paused")

    monkeypatch.setattr(watcher.RolloutWatcher, "_finish", crash_afterwards)
    assert deploy(1).status == 1


def test_the_failure_of_another_service_says_that_the_site_is_up(deploy, manager, cluster):
    deploy(1)
    cluster.settle = lambda cluster, service: set_status(cluster, service, UpdateState.PAUSED, "paused")
    manager.stdin = STACK.replace("TAG", "1").replace("image: db", "image: db2")
    assert (
        "\ns_web (http://127.0.0.1:8080) is up, with 1 task.\n"
        in manager("swarmpy stack deploy --resolve-image never -c - s").err
    )
