"""The issues of a stored registry login that has expired, and of a digest that its registry has deleted."""

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.registry_logins import (
    DIGEST_INTERVAL_S,
    MAX_DIGESTS_PER_POLL,
    POLL_INTERVAL_S,
    RECHECK_INTERVAL_S,
    RegistryLoginMonitor,
    find_denied_images,
    has_vanished,
)
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.workload.service import RegistryAuth, Service, ServiceVersion
from tests.support.clock import FakeClock
from tests.support.cluster import run_control_loops
from tests.support.images import Entry, ImageBuilder
from tests.support.registries import ScriptedRegistry, Status
from tests.support.store import FakeProposer, put, running_store

TASK = TaskSpec(container=ContainerSpec(image="hub.example/app:1"))
LOGIN = RegistryAuth("hub.example", "anna", "old")
OLD, NEW = (f"hub.example/app:1@sha256:{letter * 64}" for letter in "ab")


class FakeDigests:
    """Stands in for `has_vanished`."""

    def __init__(self):
        self.deleted, self.requests, self.is_down = set(), [], False

    async def __call__(self, auth, image):
        self.requests.append((auth, image))
        if self.is_down:
            raise SwarmError(Code.UNAVAILABLE, "no response")
        return image in self.deleted


class DigestRig:
    def __init__(self, store):
        self.store, self.clock, self.registry, self.denied = store, FakeClock(), FakeDigests(), []
        self.monitor = RegistryLoginMonitor(store, self.clock, self._find_denied, self.registry)

    async def _find_denied(self, auth, images):
        return self.denied

    async def deploy(self, name, image, auth=None, number=1):
        task = TaskSpec(container=ContainerSpec(image=image))
        await put(self.store, SERVICES, Service(name, ServiceSpec(name=name, task=task), spec_version=number))
        version = ServiceVersion(f"{name}.{number}", name, number, name, task, pull_auth=auth)
        await put(self.store, SERVICE_VERSIONS, version)

    async def after(self, delay_s):
        """Return the services with the issue, and those for which it is undecided."""
        await self.clock.advance(delay_s)
        found = find_issues(
            Observations(self.store.view(), self.clock.now(), vanished_images=self.monitor.vanished_images())
        )
        undecided = (key.partition("/") for key in sorted(found.undecided))
        affected = [issue.name for issue in found.issues if issue.condition == "image_vanished"]
        return affected, [name for condition, _, name in undecided if condition == "image_vanished"]


@pytest.fixture
async def rig():
    async with running_store(FakeProposer()) as store:
        yield DigestRig(store)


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
        return find_issues(Observations(store.view(), clock.now(), denied_pulls=monitor.denied_pulls()))

    async def affected_after(delay_s):
        await clock.advance(delay_s)
        return [issue.name for issue in findings().issues if "--with-registry-auth" in issue.fix]

    async with running_store(FakeProposer()) as store:
        monitor = RegistryLoginMonitor(store, clock, find_denied, FakeDigests())
        for name, auth in {"api": LOGIN, "web": LOGIN, "public": None}.items():
            await deploy(name, auth)
        assert sum("registry_login" in key for key in findings().undecided) == 2, "a new leader ends no alert"
        async with run_control_loops(monitor):
            assert await affected_after(POLL_INTERVAL_S) == []
            assert await affected_after(RECHECK_INTERVAL_S) == ["api", "web"]
            assert await affected_after(RECHECK_INTERVAL_S) == ["api", "web"]
            fixes = [issue.fix for issue in findings().issues]
            assert all("on a schedule" in fix and "image push --swarm" in fix for fix in fixes), "a login may not last"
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


async def test_a_vanished_digest_is_an_issue_while_it_is_the_current_one(rig):
    images = {"api": OLD, "web": OLD, "loaded": "app:1", "built": f"swarmpy.internal/s/app@sha256:{'a' * 64}"}
    for name, image in images.items():
        await rig.deploy(name, image)
    async with run_control_loops(rig.monitor):
        assert await rig.after(POLL_INTERVAL_S) == ([], [])
        rig.registry.deleted = {OLD}
        assert await rig.after(DIGEST_INTERVAL_S / 2) == ([], [])
        assert await rig.after(DIGEST_INTERVAL_S / 2) == (["api", "web"], [])
        assert rig.registry.requests == [(None, OLD)] * 2
        rig.registry.is_down = True
        assert await rig.after(DIGEST_INTERVAL_S) == (["api", "web"], [])
        await rig.deploy("web", NEW, number=2)
        assert await rig.after(POLL_INTERVAL_S) == (["api"], []), "a registry that is down does not prolong the alert"
        rig.registry.is_down = False
        await rig.deploy("api", NEW, number=2)
        assert await rig.after(POLL_INTERVAL_S) == ([], [])
        await rig.deploy("api", OLD, number=3)
        assert await rig.after(POLL_INTERVAL_S) == (["api"], []), "a rollback is checked at once"


async def test_a_new_leader_ends_no_alert_until_the_registry_responds(rig):
    await rig.deploy("db", OLD, LOGIN)
    rig.registry.deleted, rig.registry.is_down = {OLD}, True
    assert await rig.after(0) == ([], ["db"])
    async with run_control_loops(rig.monitor):
        assert await rig.after(POLL_INTERVAL_S) == ([], ["db"])
        rig.registry.is_down = False
        assert await rig.after(RECHECK_INTERVAL_S) == (["db"], [])
    assert rig.registry.requests == [(LOGIN, OLD)] * 2


async def test_digests_are_checked_in_batches_and_never_with_a_rejected_login(rig):
    await rig.deploy("private", OLD, LOGIN)
    rig.denied = [OLD]
    for number in range(MAX_DIGESTS_PER_POLL + 1):
        await rig.deploy(f"web{number}", f"hub.example/app@sha256:{number:064}")
    async with run_control_loops(rig.monitor):
        await rig.after(0)
        assert len(rig.registry.requests) == MAX_DIGESTS_PER_POLL
        await rig.after(POLL_INTERVAL_S)
    assert [auth for auth, _ in rig.registry.requests] == [None] * (MAX_DIGESTS_PER_POLL + 1)


@pytest.fixture
async def registry(tmp_path):
    """A private registry with the tag `app:1`, which the leader may reach."""
    async with ScriptedRegistry("bearer") as running:
        running.add("app", "1", ImageBuilder().layer([Entry("a", b"x")]).build())
        (tmp_path / "node.toml").write_text(f'[registry]\ninsecure = ["{running.host}"]')
        yield running


async def check(registry, tmp_path, digest=OLD[-71:]):
    return await has_vanished(tmp_path, RegistryAuth(registry.host, "anna", "secret"), f"{registry.host}/app@{digest}")


async def test_a_digest_that_exists_costs_only_head_requests(registry, tmp_path):
    digest = next(name for _, name in registry.manifests if name != "1")
    assert not await check(registry, tmp_path, digest)
    assert {request.method for request in registry.requests_of_kind("manifest")} == {"HEAD"}
    del registry.manifests["app", digest]
    assert await check(registry, tmp_path, digest)


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        *(("manifest", Status(status, {"Retry-After": "600"})) for status in (401, 403, 429, 503)),
        ("manifest", Status(404, body=b"404 page not found")),  # a proxy whose registry is down
        ("manifest", Status(404, body=b'{"errors": [{"code": "NAME_UNKNOWN"}]}')),
        ("tags", Status(404)),  # the image was loaded on the nodes, or the repository is hidden
    ],
)
async def test_no_other_response_means_that_a_digest_has_vanished(registry, tmp_path, kind, fault):
    registry.fail(kind, fault, times=100)
    with pytest.raises(SwarmError):
        await check(registry, tmp_path)


async def test_a_digest_has_not_vanished_while_the_registry_or_a_mirror_has_it(registry, tmp_path):
    async with ScriptedRegistry() as mirror:
        mirrored, upstream = ImageBuilder().layer([Entry("b", b"x")]).build(), ImageBuilder().build()
        mirror.add("app", "2", mirrored)
        registry.add("app", "3", upstream)
        (tmp_path / "node.toml").write_text(
            f'[registry]\ninsecure = ["{registry.host}", "{mirror.host}"]\nmirrors."{registry.host}" = ["{mirror.url}"]'
        )
        assert not await check(registry, tmp_path, mirrored.digest)
        assert not await check(registry, tmp_path, upstream.digest)
        assert await check(registry, tmp_path)
