"""Tests of service history, rollbacks to a version, restarts and stack rollbacks."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.errors import Code
from swarmpy.manager.dispatcher.service_images import service_images
from swarmpy.manager.orchestrator.payloads import unused_payloads
from swarmpy.manager.store.tables import DEPLOY_RECORDS, SERVICE_HISTORY, SERVICE_VERSIONS, SERVICES
from swarmpy.model.deploys.history import VersionOutcome
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import (
    FileReference,
    ServiceMode,
)
from swarmpy.model.states import ModeKind, UpdateState
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import RegistryAuth, SourceRevision, UpdateStatus
from tests.support.api import expect_error
from tests.support.history import COMPLETED, cluster, spec
from tests.support.store import put

KEY = (FileReference(source="key"),)


async def rotate(c, data):
    await c.call("UpdateSecret", ref="key", spec=types.SecretSpec(name="key", data=data))


def running(c, name="web"):
    """Return a service's image and the version of its secret."""
    container = c.get(name).spec.task.container
    return container.image, int(container.secrets[0].payload.rpartition(".")[2])


@asynccontextmanager
async def rotated_after_two_deploys(status=COMPLETED):
    async with cluster() as c:
        await c.call("CreateSecret", spec=types.SecretSpec(name="key", data=b"leaked"))
        await c.apply(spec("app:1", secrets=KEY), spec("old", "old", secrets=KEY), deploy_id="a")
        await c.apply(spec("app:2", secrets=KEY), deploy_id="b", status=status)
        await c.call("RemoveService", ref="old", deploy_id="b")
        await rotate(c, b"two")
        await put(c.api.store, SERVICES, replace(c.get(), update_status=status))
        yield c


@pytest.mark.parametrize(("number", "expected"), [(1, ("app:1", 2)), (2, ("app:2", 1))])
async def test_a_rollback_keeps_a_rotation_unless_that_is_all_that_it_undoes(number, expected):
    async with rotated_after_two_deploys() as c:
        warnings = (await c.roll_back(number)).warnings
        assert running(c) == expected
        assert any("not its latest" in warning for warning in warnings) == (number == 2)


async def test_a_rotation_is_kept_across_later_deploys_unless_it_was_rolled_back():
    async with rotated_after_two_deploys() as c:
        await c.apply(spec("app:3", secrets=KEY))
        await c.roll_back(2)
        assert running(c) == ("app:2", 2)
    async with rotated_after_two_deploys() as c:
        await c.roll_back(2)
        await c.roll_back(1)
        assert running(c) == ("app:1", 1)


async def test_stack_rollback_keeps_a_later_rotation_and_needs_no_force():
    async with rotated_after_two_deploys() as c:
        assert await c.undo() == {"old": "", "web": ""}
        assert (running(c), running(c, "old")) == (("app:1", 2), ("old", 2))


async def test_the_rollback_of_an_unfinished_update_keeps_a_rotation():
    async with rotated_after_two_deploys(UpdateStatus(state=UpdateState.PAUSED)) as c:
        await c.call("UpdateService", service_id=c.get().id, version=c.get().version, rollback=True)
        assert running(c) == ("app:1", 2)


async def test_a_recreated_service_has_its_credentials_and_no_hook():
    auth = RegistryAuth(registry="old.example", username="ci", password="secret")
    old = spec("old.example/app:1", "old")
    async with cluster() as c:
        await c.apply(spec("app:1"), spec("spare", "spare"), deploy_id="a")
        await c.apply(replace(old, release=RolloutPolicy(before_update=UpdateHook(("migrate",)))), auth=auth)
        await c.call("RemoveService", ref="old", deploy_id="b")
        await c.api.remove("spare")
        assert await c.undo() == {"old": ""}
        assert c.get("old").spec == old
        assert c.view().get(SERVICE_VERSIONS, f"{c.get('old').id}.1").pull_auth == auth


async def test_history_keeps_ten_versions_and_scaling_adds_none():
    async with cluster() as c:
        await c.apply(*(spec(f"app:{n}") for n in range(1, 13)), *(spec("app:12", replicas=n) for n in range(20)))
        entries = await c.history()
        assert [(e.number, e.spec.task.container.image) for e in entries] == [(n, f"app:{n}") for n in range(12, 2, -1)]
        assert {entry.user for entry in entries} == {"local"}
        before = c.get()
        for number, words in [
            (2, "no longer kept: choose one of 3, 4"),
            (13, "does not exist"),
            (12, "is the current"),
        ]:
            assert words in (await expect_error(c.roll_back(number))).message
        assert c.get() == before
        await c.api.remove("web")
        assert not c.view().all(SERVICE_HISTORY)


async def test_history_is_bounded_in_bytes_and_the_largest_specs_can_still_be_updated():
    def large(number, kilobytes):
        return spec(f"app:{number}", env=tuple(f"V{n}={'x' * 990}" for n in range(kilobytes)))

    async with cluster() as c:
        await c.apply(*(large(n, 95) for n in range(1, 6)), deploy_id="a")
        assert [entry.number for entry in await c.history()] == [5, 4, 3]
        await c.apply(large(6, 395), large(7, 395), deploy_id="b")
        assert [entry.number for entry in await c.history()] == [7, 5, 4]


async def test_a_version_has_its_git_commit_and_a_rollback_restores_it():
    first, second = SourceRevision(commit="a" * 40), SourceRevision(commit="b" * 40, is_dirty=True)
    async with cluster() as c:
        await c.apply(spec("app:1"), source=first)
        await c.apply(spec("app:2"), source=second)
        await c.apply(spec("app:3"))
        await c.roll_back(1)
        assert [entry.source for entry in await c.history()] == [first, None, second, first]
        error = await expect_error(c.apply(spec("app:4"), source=SourceRevision(commit="main")))
        assert error.code is Code.INVALID_ARGUMENT
    assert (first.short, second.short) == ("aaaaaaa", "bbbbbbb-dirty")


async def test_outcomes():
    async with cluster() as c:
        await c.apply(spec("app:1"))
        await c.apply(spec("app:2"), status=UpdateStatus(state=UpdateState.PAUSED, message="task 1 failed"))
        await c.apply(spec("app:3"), spec("app:4"), status=UpdateStatus(state=UpdateState.UPDATING))
        assert [(entry.outcome, entry.message) for entry in await c.history()] == [
            (VersionOutcome.IN_PROGRESS, ""),
            (VersionOutcome.SUPERSEDED, ""),
            (VersionOutcome.PAUSED, "task 1 failed"),
            (VersionOutcome.COMPLETED, ""),
        ]
        assert "version 2 never completed its rollout: task 1 failed" in (await c.roll_back(2)).warnings


async def test_a_rollback_restores_the_whole_spec_except_the_replica_count():
    async with cluster() as c:
        await c.apply(spec("app:1", port=8080), spec("app:2", port=8081), spec("app:3", replicas=7))
        await c.roll_back(1)
        assert c.get().spec == spec("app:1", port=8080, replicas=7)
        assert c.get().update_status.state is UpdateState.ROLLBACK_STARTED
        assert [(entry.number, entry.restored_from) for entry in await c.history()] == [(4, 1), (3, 0), (2, 0), (1, 0)]
        assert "already has the spec of version 1" in (await expect_error(c.roll_back(1))).message
        await c.apply(spec("other", "api", port=8081))
        assert (await expect_error(c.roll_back(2))).code is Code.ALREADY_EXISTS


async def test_history_keeps_images_and_credentials_but_never_returns_credentials():
    auth = RegistryAuth(registry="old.example", username="ci", password="secret")
    async with cluster() as c:
        await c.apply(spec("old.example/app:1"), auth=auth)
        await c.apply(spec("app:2"), spec("app:3"))
        await c.reap_versions()
        assert "old.example/app:1" in service_images(c.view())
        assert [entry.pull_auth for entry in await c.history()] == [None] * 3
        await c.roll_back(1)
        assert c.view().get(SERVICE_VERSIONS, f"{c.get().id}.4").pull_auth == auth


async def test_history_keeps_old_secret_data_without_preventing_the_secrets_removal():
    async with cluster() as c:
        await c.call("CreateSecret", spec=types.SecretSpec(name="key", data=b"one"))
        await c.apply(spec("app:1", secrets=(FileReference(source="key"),)))
        first = c.get().spec
        await c.apply(spec("app:2"))
        await rotate(c, b"two")
        await c.apply(spec("app:3"), spec("app:4"))
        await c.reap_versions()
        assert unused_payloads(c.view()) == []
        assert "version 1 of secret key, which is not its latest" in (await c.roll_back(1)).warnings[0]
        assert c.get().spec == first
        await c.apply(spec("app:6"))
        await c.call("RemoveSecret", ref="key")
        assert len(unused_payloads(c.view())) == 1
        assert "because secret key was removed" in (await expect_error(c.roll_back(1))).message


async def test_restart_creates_a_version_with_the_same_settings():
    async with cluster() as c:
        await c.apply(spec("app:1"))
        await c.call("RestartService", ref="web")
        assert (c.get().spec_version, c.get().spec.task) == (2, replace(spec("app:1").task, force_update=1))


async def test_stack_rollback_undoes_one_deploy_and_removes_nothing():
    def job(image):
        return replace(spec(image, "seed"), mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1))

    first = [spec("app:1"), spec("api:1", "api", port=81), spec("db:1", "db"), spec("old", "old"), job("seed:1")]
    async with cluster() as c:
        await c.apply(*first, deploy_id="a")
        assert "only created services api, db" in (await expect_error(c.undo())).message
        await c.apply(spec("app:2"), spec("api:1", "api", port=82, replicas=0), first[2], deploy_id="b")
        await c.apply(spec("new", "new"), job("seed:2"), deploy_id="b")
        await c.call("RemoveService", ref="old", deploy_id="b")
        await c.apply(spec("app:2", replicas=9))
        assert await c.undo() == {
            "api": "",
            "web": "",
            "new": "the deploy created it",
            "old": "",
            "seed": "it is a job, which would run again",
        }
        assert [c.get(name).spec for name in ("web", "api", "db")] == [spec("app:1", replicas=9), first[1], first[2]]
        assert "already rolled back" in (await expect_error(c.undo())).message
        for name in ("web", "api", "db", "new", "seed", "old"):
            await c.api.remove(name)
        assert not c.view().all(DEPLOY_RECORDS)
        assert (await expect_error(c.undo())).code is Code.NOT_FOUND


async def test_a_deploy_that_only_removes_a_service_is_the_latest_deploy():
    async with cluster() as c:
        await c.apply(spec("app:1"), spec("old", "old"), deploy_id="a")
        await c.apply(spec("app:2"), deploy_id="b")
        await c.call("RemoveService", ref="old", deploy_id="c")
        assert await c.undo() == {"old": ""}
        assert c.get().spec == spec("app:2")


async def test_stack_rollback_discards_later_changes_only_by_force():
    async with cluster() as c:
        await c.apply(spec("app:1"), spec("api:1", "api"), deploy_id="a")
        await c.apply(spec("app:2"), spec("api:2", "api"), deploy_id="b")
        await c.apply(spec("app:hotfix"))
        assert "service web changed after the latest deploy" in (await expect_error(c.undo())).message
        assert c.get("api").spec == spec("api:2", "api")
        assert await c.undo(force=True) == {"api": "", "web": ""}
        assert c.get().spec == spec("app:1")


async def test_stack_rollback_skips_a_deploy_whose_update_failed():
    async with cluster() as c:
        await c.apply(spec("app:1"), deploy_id="a")
        await c.apply(spec("app:2"), deploy_id="b", status=UpdateStatus(state=UpdateState.PAUSED))
        await c.apply(spec("app:3"), deploy_id="c", status=UpdateStatus(state=UpdateState.PAUSED))
        await c.undo()
        assert c.get().spec == spec("app:1")


async def test_stack_rollback_moves_a_port_back_or_changes_nothing():
    first = [spec("api:1", "api", port=80), spec("app:1")]
    async with cluster() as c:
        await c.apply(*first, deploy_id="a")
        await c.apply(spec("api:1", "api"), spec("app:1", port=80), deploy_id="b")
        await c.undo()
        assert [c.get("api").spec, c.get().spec] == first
        await c.apply(spec("api:1", "api"), spec("app:2"), spec("new", "new", port=80), deploy_id="c")
        assert "already published by service new" in (await expect_error(c.undo())).message
        assert c.get().spec == spec("app:2")


async def test_a_large_stack_is_rolled_back_in_several_transactions():
    names = [f"s{number}" for number in range(60)]
    async with cluster() as c:
        for tag in "12":
            await c.apply(*(spec(f"app:{tag}", name) for name in names), deploy_id=tag)
        request = pb.RollbackStackRequest(request_id="once", stack="shop")
        response = await c.api.servicer.RollbackStack(request, None)
        assert len(response.steps) == 60
        assert await c.api.servicer.RollbackStack(request, None) == response
        assert {c.get(name).spec.task.container.image for name in names} == {"app:1"}


async def test_stack_rollback_skips_a_service_that_rolled_back_and_kept_its_canary():
    canary = RolloutPolicy(canary_tasks=1)
    async with cluster() as c:
        await c.apply(spec("app:1"), spec("db:1", "db"), deploy_id="a")
        await c.apply(replace(spec("app:2"), release=canary), spec("db:2", "db"), deploy_id="b")
        restored = replace(c.get(), spec=replace(spec("app:1"), release=canary), previous_spec=None)
        await put(c.api.store, SERVICES, restored)
        assert await c.undo() == {"db": "", "web": "it already has its earlier spec"}


async def test_a_rollback_is_refused_if_the_version_cannot_have_the_present_autoscaling():
    async with cluster() as c:
        await c.apply(spec("app:1"))
        await c.apply(replace(spec("app:2", port=8080), autoscaling=AutoscalingPolicy(idle_after_s=60.0)))
        assert "cannot be restored with the present autoscaling" in (await expect_error(c.roll_back(1))).message


async def test_an_abort_is_refused_if_the_stable_version_has_lost_its_secret():
    async with cluster() as c:
        await c.call("CreateSecret", spec=types.SecretSpec(name="key", data=b"one"))
        await c.apply(spec("app:1", secrets=(FileReference(source="key"),)))
        await c.apply(spec("app:2"), status=UpdateStatus(state=UpdateState.PAUSED))
        await c.call("RemoveSecret", ref="key")
        error = await expect_error(c.call("ControlUpdate", ref="web", action=RolloutAction.ABORT))
        assert "because secret key was removed" in error.message


async def test_a_rotation_warns_that_it_waits_for_a_promotion():
    async with cluster() as c:
        await c.call("CreateSecret", spec=types.SecretSpec(name="key", data=b"one"))
        web = spec("app:1", secrets=(FileReference(source="key"),))
        await c.apply(replace(web, release=RolloutPolicy(canary_tasks=1)))
        response = await c.call("UpdateSecret", ref="key", spec=types.SecretSpec(name="key", data=b"two"))
        assert "until `swarmpy service promote web`" in response.warnings[0]
