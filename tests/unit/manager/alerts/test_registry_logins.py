"""The issue of a stored registry login that has expired."""

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.registry_logins import (
    POLL_INTERVAL_S,
    RECHECK_INTERVAL_S,
    RegistryLoginMonitor,
    find_denied_images,
)
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES
from swarmpy.model.service import RegistryAuth, Service, ServiceVersion
from swarmpy.model.spec import ContainerSpec, ServiceSpec, TaskSpec
from tests.support.clock import FakeClock
from tests.support.cluster import run_control_loops
from tests.support.images import Entry, ImageBuilder
from tests.support.registries import ScriptedRegistry
from tests.support.store import FakeProposer, put, running_store

TASK = TaskSpec(container=ContainerSpec(image="hub.example/app:1"))
LOGIN = RegistryAuth("hub.example", "anna", "old")


async def test_an_expired_login_is_an_issue_until_it_is_renewed():
    clock, outcomes = FakeClock(), [[], [TASK.container.image], None, []]

    async def find_denied(auth, images):
        if (outcome := outcomes.pop(0)) is None:
            raise SwarmError(Code.UNAVAILABLE, "no response")
        return outcome

    async def deploy(name, auth):
        await put(store, SERVICES, Service(name, ServiceSpec(name=name, task=TASK)))
        await put(store, SERVICE_VERSIONS, ServiceVersion(f"{name}.1", name, 1, name, TASK, pull_auth=auth))

    def findings():
        return find_issues(store.view(), {}, clock.now(), denied_pulls=monitor.denied_pulls())

    async def affected_after(delay_s):
        await clock.advance(delay_s)
        return [issue.name for issue in findings().issues if "--with-registry-auth" in issue.fix]

    async with running_store(FakeProposer()) as store:
        monitor = RegistryLoginMonitor(store, clock, find_denied)
        for name, auth in {"api": LOGIN, "web": LOGIN, "public": None}.items():
            await deploy(name, auth)
        assert sum("registry_login" in key for key in findings().undecided) == 2, "a new leader ends no alert"
        async with run_control_loops(monitor):
            assert await affected_after(POLL_INTERVAL_S) == []
            assert await affected_after(RECHECK_INTERVAL_S) == ["api", "web"]
            assert await affected_after(RECHECK_INTERVAL_S) == ["api", "web"]
            await deploy("web", replace(LOGIN, password="new"))
            assert await affected_after(POLL_INTERVAL_S) == ["api"]
        assert outcomes == []


@pytest.mark.parametrize("scheme", ["basic", "bearer"])
async def test_only_an_image_that_needs_the_rejected_login_is_denied(tmp_path, scheme):
    async with ScriptedRegistry(scheme) as registry:
        registry.add("app", "1", ImageBuilder().layer([Entry("a", b"x")]).build())
        expired, images = replace(LOGIN, registry=registry.host), [f"{registry.host}/app:1"]
        with pytest.raises(SwarmError, match="insecure"):
            await find_denied_images(tmp_path, expired, images)
        (tmp_path / "node.toml").write_text(f'[registry]\ninsecure = ["{registry.host}"]')
        assert await find_denied_images(tmp_path, replace(expired, password="secret"), images) == []
        assert await find_denied_images(tmp_path, expired, images) == images
        registry.public = True
        assert await find_denied_images(tmp_path, expired, images) == []
