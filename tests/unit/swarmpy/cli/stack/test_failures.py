"""`stack deploy` with before-update commands, canaries and failures: what waits, and what is reported."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from swarmpy.compose.plan import RESTART_TIMEOUT_S
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.rollout_status import RolloutStage, RolloutStatus
from swarmpy.model.workload.service import UpdateStatus
from tests.support.control import by_hand, by_name, pause, roll_back, run_all

DEPENDS_ON = {"depends_on": ["db"]}
PAUSES = {"deploy": {"update_config": {"failure_action": "pause"}}}
CANARY = {"x-swarmpy": {"update": {"canary": 1}}}
HOOK = {"x-swarmpy": {"before_update": {"command": "migrate"}}}


def passes_its_hook(cluster, service):
    cluster.put(replace(service, release=RolloutStatus(service.spec_version, RolloutStage.ROLLING, stable_version=1)))


def fails_its_hook(cluster, service):
    roll_back(cluster, service, "the before-update command failed")


def awaits_promotion(cluster, service):
    status = UpdateStatus(UpdateState.UPDATING, service.updated_at)
    canary = RolloutStatus(2, RolloutStage.AWAITING_PROMOTION, stable_version=1, unpromoted_versions=(2,))
    cluster.run_task(service, 1)
    cluster.put(replace(service, update_status=status, release=canary))


def release(manager, cluster, services, outcomes, flags=""):
    """Deploy two releases of a stack, and return the second result. `outcomes` has what its updates do, by name."""
    for tag, settles, options in (("1", {}, "--detach"), ("2", outcomes, flags)):
        cluster.settle = by_name(**{f"s_{name}": settle for name, settle in settles.items()})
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
    assert (done.status, updated(cluster)) == (1, set())
    assert done.err.splitlines() == [
        "Error: the deploy of stack s was rolled back: s_web: the before-update command failed",
        "s_web is up: the previous version (1) serves with 1 of 1 task.",
        "The deploy of stack s was undone:",
        "  Rolled back: s_cache, s_web",
        "  Not deployed: s_worker",
        "Fix the cause and deploy again; `swarmpy service ps s_web` lists the tasks.",
    ]


def test_a_dependent_waits_for_the_hook_but_not_for_the_rollout(manager, cluster):
    services = {"web": {**HOOK, "ports": ["80:80"]}, "worker": {"depends_on": ["web"]}}
    done = release(manager, cluster, services, {"web": passes_its_hook}, "-d")
    assert (done.status, updated(cluster)) == (0, {"s_web", "s_worker"})


def test_a_condition_is_not_met_while_canaries_wait_for_promotion(manager, cluster):
    services = {"web": CANARY, "worker": {"depends_on": {"web": {"condition": "service_healthy"}}}}
    done = release(manager, cluster, services, {"web": awaits_promotion})
    assert (done.status, updated(cluster)) == (1, {"s_web"})
    assert "run `swarmpy service promote s_web`, and the managers continue the deploy" in done.err


def update_web_and_db(manager, cluster, outcome, db, *, is_new=False, link=DEPENDS_ON):
    """Update `web` in one detached deploy with the service that it depends on."""
    services = {"web": link, "db": db}
    manager.stdin = json.dumps({"services": {name: {"image": "x:1"} for name in (["web"] if is_new else services)}})
    manager("swarmpy stack deploy --resolve-image never -d -c - s")
    cluster.settle = by_name(s_db=outcome)
    manager.stdin = json.dumps({"services": {name: {"image": "x:2", **keys} for name, keys in services.items()}})
    return manager("swarmpy stack deploy --resolve-image never -d -c - s")


@pytest.mark.parametrize("is_new", [False, True])
def test_an_update_waits_for_a_dependency_that_the_deploy_starts_or_restarts(manager, cluster, is_new):
    done = update_web_and_db(manager, cluster, by_hand, {}, is_new=is_new)
    assert (done.status, updated(cluster)) == (0, {"s_db"})
    assert "Note: the deploy waits for s_db, which s_web depends on." in done.err


@pytest.mark.parametrize(
    ("outcome", "db"), [(by_hand, {"ports": ["80:80"]}), (awaits_promotion, CANARY)], ids=["start-first", "canary"]
)
def test_an_update_is_not_held_back_by_a_plain_dependency(manager, cluster, outcome, db):
    update_web_and_db(manager, cluster, outcome, db)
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
    update_web_and_db(manager, cluster, by_hand, {}, link={"environment": [entry]})
    assert updated(cluster) == ({"s_db"} if waits else {"s_db", "s_web"})


def test_services_that_name_each_other_are_both_updated(manager, cluster):
    db, link = {"environment": ["WEB_HOST=web"]}, {"environment": ["DB_HOST=db"]}
    assert update_web_and_db(manager, cluster, run_all, db, link=link).status == 0
    assert updated(cluster) == {"s_db", "s_web"}


def test_the_wait_for_a_restarting_dependency_ends(manager, cluster):
    update_web_and_db(manager, cluster, by_hand, {})
    cluster.wait(RESTART_TIMEOUT_S - 1)
    assert updated(cluster) == {"s_db"}
    cluster.wait(2)
    assert updated(cluster) == {"s_db", "s_web"}


def test_a_paused_update_ends_the_deploy_while_another_service_is_not_ready(manager, cluster):
    done = release(manager, cluster, {"a": PAUSES, "b": {}}, {"a": pause, "b": by_hand})
    assert done.status == 1
    assert done.err.splitlines() == [
        "Error: the deploy of stack s failed: s_a: paused; still changed: s_b",
        "s_a is up: the previous version (1) serves with 1 of 1 task.",
        "The deploy of stack s is incomplete:",
        "  Updated: s_a, s_b",
        "To undo it, run `swarmpy stack rollback s`.",
        "Fix the cause and deploy again, or run `swarmpy service rollback s_a`.",
    ]


def test_a_paused_update_ends_the_wait_for_a_dependency(manager, cluster):
    services = {"a": PAUSES, "b": {}, "c": {"depends_on": {"b": {"condition": "service_healthy"}}}}
    done = release(manager, cluster, services, {"a": pause, "b": by_hand})
    assert (done.status, done.err.startswith("Error: the deploy of stack s failed: s_a: paused")) == (1, True)
    assert "  Updated: s_a, s_b\n  Not deployed: s_c\n" in done.err


def test_a_failed_deploy_prunes_nothing(manager, cluster):
    release(manager, cluster, {"old": {}, "a": PAUSES}, {})
    cluster.settle = pause
    manager.stdin = json.dumps({"services": {"a": {"image": "x:3", **PAUSES}}})
    assert manager("swarmpy stack deploy --resolve-image never --prune -c - s").status == 1
    assert {service.name for service in cluster.services.values()} == {"s_a", "s_old"}
