"""The whole output of `stack deploy`, for good and bad releases."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import TargetPort
from swarmpy.model.states import TaskState
from swarmpy.model.workload.hook import HookRun, HookState
from swarmpy.model.workload.service import SourceRevision, VersionOrigin
from swarmpy.model.workload.verdict import VerdictState, VersionVerdict
from swarmpy.reasons import Reason
from tests.support.control import NOW, by_name, complete, roll_back, run_all

STACK = """
services:
  web: {image: "x:TAG", ports: ["8080:80"], environment: {KEY: "${SECRET_KEY}"}}
  db: {image: db}
"""


@pytest.fixture
def deploy(manager, cluster):
    """Return a function that deploys a tag of `web`, whose fate `settle` decides."""
    manager.environ["SECRET_KEY"] = "k"

    def run(tag, settle=run_all, flags=""):
        cluster.settle = by_name(s_web=settle)
        manager.stdin = STACK.replace("TAG", str(tag))
        return manager(f"swarmpy stack deploy --resolve-image never {flags} -c - s")

    return run


def crash(cluster, service):
    task = cluster.run_task(service, 1)
    cluster.output.append(pb.LogLine(task_id=task.id, data=b"KeyError: X"))
    cluster.stop_task(task, "", state=TaskState.FAILED, error="exited with code 3")


def never_listens(cluster, service):
    for task in [one for one in cluster.tasks.values() if one.service_id == service.id]:
        cluster.stop_task(task, "replaced by an update")
    cluster.run_task(service, 1, closed_ports=(TargetPort(80),))


def test_a_good_deploy_has_a_line_per_event_and_ends_with_the_url(deploy, cluster):
    deploy(1)
    done = deploy(2)
    web = cluster.find(cluster.services, "s_web", "service")
    assert (done.status, done.err) == (0, "")
    assert sorted(done.out.splitlines()[:2]) == ["Service s_db is up to date", f"Updating service s_web (id: {web.id})"]
    assert done.out.splitlines()[2:] == ["s_web: converged", "Deployed s in 0.0 s: http://127.0.0.1:8080"]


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
        run_all(cluster, replace(service, hook_run=run))

    deploy(1)
    done = deploy(2, lambda cluster, service: cluster.on_watch.update({service.id: migrates}))
    assert "s_web: the before-update command succeeded in 3 s: Applying 0002... OK\n" in done.out


def fails(cluster, service):
    crash(cluster, service)
    roll_back(cluster, service)


def test_a_failure_is_explained_once_the_automatic_rollback_has_restored_the_service(deploy, cluster):
    def restores_slowly(cluster, service):
        cluster.on_deploy_wait.append(partial(run_all, cluster, service))

    def fails_stop_first(cluster, service):
        (old,) = (task for task in cluster.tasks.values() if task.service_id == service.id)
        cluster.stop_task(old, "replaced by an update")
        fails(cluster, service)
        cluster.settle = restores_slowly

    deploy(1)
    (first,) = (service for service in cluster.services.values() if service.name == "s_web")
    cluster.put(replace(first, origin=VersionOrigin(source=SourceRevision("3f2a1c9" + "0" * 33))))
    done = deploy(2, fails_stop_first)
    assert (done.status, "converged" in done.out) == (1, False)
    assert done.err.splitlines() == [
        "Error: the deploy of stack s was rolled back: s_web: the task failed",
        f"Last lines of s_web.1 (all of them: `swarmpy service logs {cluster.output[0].task_id}`):",
        "  | KeyError: X",
        "s_web (http://127.0.0.1:8080) is up: the previous version (1, commit 3f2a1c9) serves with 1 of 1 task.",
        "Fix the cause and deploy again; `swarmpy service ps s_web` lists the tasks.",
    ]


def test_a_service_update_explains_a_rollback_that_ended_before_its_wait_began(deploy, manager, cluster):
    deploy(1)
    cluster.settle = by_name(s_web=partial(roll_back, message="no space left"))
    error, cause, availability, _ = manager("swarmpy service update --env-add A=1 s_web").err.splitlines()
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

    monkeypatch.setattr("swarmpy.client.Client.quote_logs", refuse)
    deploy(1)
    assert deploy(2, fails).err.splitlines()[1].startswith(said)


def test_a_bad_verdict_fails_a_deploy_and_its_repetition(deploy):
    def is_bad(cluster, service):
        never_listens(cluster, service)
        message = "it listens on port 5000"
        verdict = VersionVerdict(1, VerdictState.BAD, Reason.LISTENS_ELSEWHERE, message, NOW, service.updated_at)
        cluster.put(replace(service, verdict=verdict))

    for attempt, others in ((deploy(1, is_bad), "; still changed: s_db"), (deploy(1), "")):
        assert (attempt.status, "s_web: converged" in attempt.out) == (1, False)
        assert attempt.err.startswith(f"Error: the deploy of stack s failed: s_web: it listens on port 5000{others}\n")
        assert "s_web (http://127.0.0.1:8080) is DOWN: no task listens on its ports.\n" in attempt.err


def test_an_unused_port_of_a_good_version_is_a_warning(deploy):
    def is_good(cluster, service):
        never_listens(cluster, service)
        complete(cluster, service)

    done = deploy(1, is_good)
    assert (done.status, done.out.splitlines()[-1]) == (0, "Deployed s in 0.0 s")
    assert done.err.startswith("Warning: service s_web serves none of its ports")


@pytest.mark.parametrize("name", ["s_web", "s_db"], ids=["changed", "unchanged"])
def test_a_service_that_loses_its_task_after_a_good_verdict_is_named(deploy, cluster, monkeypatch, name):
    def lose_task(*_):
        service = cluster.find(cluster.services, name, "service")
        (task,) = (task for task in cluster.tasks.values() if task.service_id == service.id and task.is_wanted)
        cluster.stop_task(task, "its node is down")

    deploy(1)
    monkeypatch.setattr("swarmpy.deploy.follower.report_converged", lose_task)
    assert f"Warning: {name} runs only 0 of 1 task: see `swarmpy service ps {name}`" in deploy(2).err.splitlines()


def test_a_service_that_has_run_once_is_not_named(deploy, cluster):
    deploy(1)
    db = cluster.find(cluster.services, "s_db", "service")
    (task,) = (task for task in cluster.tasks.values() if task.service_id == db.id)
    cluster.stop_task(task, "", state=TaskState.COMPLETE)
    done = deploy(2)
    assert (done.status, done.err) == (0, "")


def test_a_crash_while_other_services_are_awaited_is_noticed(deploy, manager, cluster):
    def crash_web(cluster, db):
        fails(cluster, cluster.find(cluster.services, "s_web", "service"))
        run_all(cluster, db)

    def starts_slowly(cluster, db):
        cluster.on_watch[db.id] = crash_web

    deploy(1)
    cluster.settle = by_name(s_db=starts_slowly)
    manager.stdin = STACK.replace("TAG", "2").replace("image: db", "image: db2")
    done = manager("swarmpy stack deploy --resolve-image never -c - s")
    assert (done.status, "s_web: the task failed" in done.err, "converged" in done.out) == (1, True, False)


def test_the_failure_of_another_service_says_that_the_site_is_up(deploy, manager, cluster):
    deploy(1)
    cluster.settle = by_name(s_db=fails)
    manager.stdin = STACK.replace("TAG", "1").replace("image: db", "image: db2")
    assert (
        "\ns_web (http://127.0.0.1:8080) is up, with 1 task.\n"
        in manager("swarmpy stack deploy --resolve-image never -c - s").err
    )
