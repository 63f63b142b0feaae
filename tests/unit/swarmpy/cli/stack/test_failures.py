"""`stack deploy` with before-update commands, canaries and failures: what waits, and what is reported."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from swarmpy.deploy.rollout import group
from swarmpy.model.rollout_status import RolloutStage, RolloutStatus
from swarmpy.model.service import UpdateStatus, VersionOrigin
from swarmpy.model.states import UpdateState
from tests.support.control import run_all
from tests.support.releases import rolled_back, with_canary

DEPENDS_ON = {"depends_on": ["db"]}
HOOK = {"x-swarmpy": {"before_update": {"command": "migrate"}}}


@pytest.fixture(autouse=True)
def no_delays(monkeypatch):
    monkeypatch.setattr(group, "FAILURE_GRACE_S", 0.0)
    monkeypatch.setattr(rollouts, "WATCH_OTHERS_AFTER_S", 0.0)


def succeeds(cluster, service):
    run_all(cluster, service)
    status = UpdateStatus(UpdateState.COMPLETED, service.updated_at)
    cluster.put(replace(service, release=RolloutStatus(service.spec_version), update_status=status))


def passes_its_hook(cluster, service):
    cluster.put(replace(service, release=RolloutStatus(service.spec_version, RolloutStage.ROLLING, stable_version=1)))


def fails_its_hook(cluster, service):
    cluster.put(replace(rolled_back(service, "the before-update command failed"), origin=VersionOrigin("", 1)))


def pauses(cluster, service):
    cluster.put(replace(service, update_status=UpdateStatus(UpdateState.PAUSED, service.updated_at, message="paused")))


def awaits_promotion(cluster, service):
    cluster.put(with_canary(service))


def hangs(cluster, service):
    """Leave the old tasks as they are."""


def release(manager, cluster, services, outcomes, flags=""):
    """Deploy two releases of a stack, and return the second result. `outcomes` has what its updates do, by name."""
    for tag, settles, options in (("1", {}, "--detach"), ("2", outcomes, flags)):
        cluster.settle = lambda cluster, one, settles=settles: settles.get(one.name[2:], succeeds)(cluster, one)
        manager.stdin = json.dumps(
            {"services": {name: {"image": f"x:{tag}", **keys} for name, keys in services.items()}}
        )
        done = manager(f"swarmpy stack deploy --resolve-image never -q {options} -c - s")
    return done


def updated(cluster):
    return {one.name for one in cluster.services.values() if one.spec.task.container.image == "x:2"}


@pytest.mark.parametrize("flags", ["", "--detach"])
def test_a_failed_hook_keeps_direct_and_indirect_dependents_on_their_release(manager, cluster, flags):
    services = {
        "cache": {},
        "web": HOOK,
        "api": {"image": "same", "depends_on": ["web"]},
        "worker": {"depends_on": ["api"]},
    }
    done = release(manager, cluster, services, {"web": fails_its_hook}, flags)
    assert (done.status, updated(cluster)) == (1, {"s_cache"})
    assert done.err.splitlines() == [
        "Error: service s_web: the before-update command failed",
        "rolled back to version 1",
        "s_web is up: the previous version (1) serves with 1 of 1 task.",
        "Fix the cause and deploy again; `swarmpy service ps s_web` lists the tasks.",
        "The deploy of stack s is incomplete:",
        "  Updated: s_cache",
        "  Rolled back: s_web",
        "  Not deployed: s_worker",
        "To undo it, run `swarmpy stack rollback s`.",
    ]


def test_a_dependent_waits_for_the_hook_but_not_for_the_rollout(manager, cluster):
    done = release(manager, cluster, {"web": HOOK, "worker": {"depends_on": ["web"]}}, {"web": passes_its_hook}, "-d")
    assert (done.status, updated(cluster)) == (0, {"s_web", "s_worker"})


def test_a_condition_is_not_met_while_canaries_wait_for_promotion(manager, cluster):
    services = {"web": {}, "worker": {"depends_on": {"web": {"condition": "service_healthy"}}}}
    done = release(manager, cluster, services, {"web": awaits_promotion})
    assert (done.status, updated(cluster)) == (1, {"s_web"})
    assert "run `swarmpy service promote s_web`, and deploy again" in done.err


def update_web_and_db(manager, cluster, outcome, db, *, web=succeeds, is_new=False, flags="", link=DEPENDS_ON):
    """Update `web` under safe defaults, in one deploy with the service that it depends on."""
    services = {"web": link, "db": db}
    manager.stdin = json.dumps({"services": {name: {"image": "x:1"} for name in (["web"] if is_new else services)}})
    manager("swarmpy stack deploy --resolve-image never -d -c - s")
    for service in list(cluster.services.values()):
        cluster.put(replace(service, has_safe_defaults=True))
    cluster.settle = lambda cluster, one: (outcome if one.name == "s_db" else web)(cluster, one)
    manager.stdin = json.dumps({"services": {name: {"image": "x:2", **keys} for name, keys in services.items()}})
    return manager(f"swarmpy stack deploy --resolve-image never {flags} -c - s")


@pytest.mark.parametrize("is_new", [False, True])
def test_an_update_waits_for_a_dependency_that_the_deploy_starts_or_restarts(manager, cluster, is_new):
    done = update_web_and_db(manager, cluster, pauses, {}, is_new=is_new)
    assert (done.status, updated(cluster)) == (1, {"s_db"})
    assert "  Not deployed: s_web\n" in done.err


@pytest.mark.parametrize(
    ("outcome", "db", "flags"),
    [(pauses, {"ports": ["80:80"]}, ""), (pauses, {}, "-d"), (awaits_promotion, {}, "")],
    ids=["start-first", "detached", "canary"],
)
def test_an_update_is_not_held_back_by_a_plain_dependency(manager, cluster, outcome, db, flags):
    update_web_and_db(manager, cluster, outcome, db, flags=flags)
    assert updated(cluster) == {"s_db", "s_web"}


@pytest.mark.parametrize(
    ("entry", "waits"),
    [
        ("DB_HOST=db", True),
        ("DATABASE_URL=postgres://shop:secret@db/shop", True),
        ("BROKERS=other:9092,db:9092", True),
        ("POSTGRES_USER=db", False),
        ("DATABASE_URL=postgres://db:secret@db.example.com/db", False),
    ],
)
def test_an_update_waits_for_a_host_in_its_environment(manager, cluster, entry, waits):
    update_web_and_db(manager, cluster, pauses, {}, link={"environment": [entry]})
    assert updated(cluster) == ({"s_db"} if waits else {"s_db", "s_web"})


def test_services_that_name_each_other_are_both_updated(manager, cluster):
    db, link = {"environment": ["WEB_HOST=web"]}, {"environment": ["DB_HOST=db"]}
    assert update_web_and_db(manager, cluster, succeeds, db, link=link).status == 0
    assert updated(cluster) == {"s_db", "s_web"}


def test_the_wait_for_a_restarting_dependency_ends(manager, cluster, monkeypatch):
    monkeypatch.setattr(dependencies, "RESTART_TIMEOUT_S", 0.05)
    update_web_and_db(manager, cluster, hangs, {}, web=pauses)
    assert updated(cluster) == {"s_db", "s_web"}


def test_a_paused_update_ends_the_deploy_while_another_service_is_not_ready(manager, cluster):
    done = release(manager, cluster, {"a": {}, "b": {}}, {"a": pauses, "b": hangs})
    assert done.status == 1
    assert done.err.splitlines()[:4] == [
        "Error: service s_a: paused",
        "s_a is up: the previous version (1) serves with 1 of 1 task.",
        "Fix the cause and deploy again, or run `swarmpy service rollback s_a`.",
        "Still in progress: s_b; see `swarmpy service ls`",
    ]


def test_a_paused_update_ends_the_wait_for_a_dependency(manager, cluster):
    services = {"a": {}, "b": {}, "c": {"depends_on": {"b": {"condition": "service_healthy"}}}}
    done = release(manager, cluster, services, {"a": pauses, "b": hangs})
    assert (done.status, done.err.splitlines()[0]) == (1, "Error: service s_a: paused")
    assert "  Updated: s_a, s_b\n  Not deployed: s_c\n" in done.err


def test_the_report_names_pruned_services_which_a_rollback_does_not_restore(manager, cluster):
    release(manager, cluster, {"old": {}, "a": {}}, {})
    cluster.settle = pauses
    manager.stdin = "services: {a: {image: 'x:3'}}"
    done = manager("swarmpy stack deploy --resolve-image never --prune -c - s")
    assert done.err.endswith("  Removed: s_old\nTo undo it, deploy the earlier files with --prune.\n")
