"""A release after which more requests fail is an issue, whose command repairs the site."""

import random
import re

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.manager.stats.cluster_stats import ClusterStats
from swarmpy.manager.store.tables import RELEASE_WATCHES
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.reports.stats_report import MIN_PERIOD_S, RouteCounts, RouteSample, StatsReport, Traffic
from swarmpy.rpc.convert import to_proto
from tests.sim.production.model import ADMIN, image
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import APP, service
from tests.sim.production.terminal import run_command
from tests.sim.test_leader_deploys import deployed

WEB, API = f"{APP}_web", f"{APP}_api"


def release(number):
    return service("web", 1, host="app.example"), service("api", number)


class Site:
    """A routed service whose requests fail at the rate that `ratios` gives for the release of the API behind it."""

    def __init__(self, cluster, ratios, requests_per_s):
        self.cluster, self.ratios, self._requests = cluster, ratios, round(requests_per_s * MIN_PERIOD_S)
        self._rng = random.Random(0)

    @classmethod
    async def start(cls, world, ratios, requests_per_s=2):
        site = cls(world.cluster, ratios, requests_per_s)
        site.app = await deployed(world, *release(1))
        world.cluster.extra_loops.append(lambda scheduler: site._report())
        await world.cluster.elect_leader()
        assert await site.first_issue(300) is None
        return site

    async def _report(self):
        stats = ClusterStats(self.cluster.store, self.cluster.clock)
        while True:
            await self.cluster.clock.sleep(MIN_PERIOD_S)
            web, running = self.cluster.service(WEB), self.cluster.service(API).spec.task.container.image
            ratio = next(ratio for number, ratio in self.ratios.items() if running.startswith(image(number)))
            bad = sum(self._rng.random() < ratio for _ in range(self._requests))
            route = RouteCounts(web.id, web.spec.routes[0].address, (0, self._requests - bad, 0, 0, bad))
            traffic = Traffic(web.id, requests=self._requests, errors=bad)
            report = StatsReport(traffic=(traffic,), routes=RouteSample(MIN_PERIOD_S, (route,)))
            stats.receive(next(iter(self.cluster.workers)), msgspec.msgpack.encode(report))
            await stats.record_history()

    async def issue(self):
        return next((row for row in await self.cluster.issues() if row.condition == Condition.SERVER_ERRORS), None)

    async def first_issue(self, limit_s):
        for _ in range(limit_s // 10):
            await self.cluster.wait(10)
            if (issue := await self.issue()) is not None:
                return issue
        return None

    async def follow_advice(self, issue):
        await run_command(self.cluster, *re.findall(r"`swarmpy ([^`]*)`", issue.fix)[-1].split(), "--detach")
        assert "it was rolled back" in (await self.issue()).fix
        await self.cluster.wait(180)
        assert self.app.numbers["api"] == 1 and await self.issue() is None

    async def update_api(self, **changes):
        old = self.cluster.service(API)
        spec = to_proto(replace(old.spec, task=replace(old.spec.task, **changes)))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)


@pytest.mark.parametrize(
    ("usual", "broken", "requests_per_s"), [(0, 0.3, 1), (0.05, 0.3, 4), (0, 0.05, 40)], ids=["quiet", "flaky", "rare"]
)
@scenario
async def test_a_release_that_breaks_some_requests_is_reported_within_five_minutes(
    world, usual, broken, requests_per_s
):
    site = await Site.start(world, {1: usual, 2: broken}, requests_per_s)
    await site.app.start(*release(2))
    issue = await site.first_issue(300)
    assert issue.name == WEB and f"before deploy 2, in which {ADMIN.user} deployed stack app at " in issue.cause
    assert issue.fix.endswith("run `swarmpy stack rollback app`")
    await site.follow_advice(issue)


@pytest.mark.parametrize(
    ("usual", "released", "warm_up_s"),
    [(0.3, 0.3, 0), (0.6, 0.3, 0), (0, 0.01, 0), (0, 0, 20), (0, 0, 120)],
    ids=["as bad", "partly repaired", "rare errors", "warm-up", "long warm-up"],
)
@scenario
async def test_a_release_that_is_no_worse_raises_nothing(world, usual, released, warm_up_s):
    site = await Site.start(world, {1: usual, 2: 0.8 if warm_up_s else released})
    await site.app.start(*release(2))
    await world.cluster.wait(warm_up_s)
    site.ratios[2] = released
    assert await site.first_issue(750) is None
    assert not len(world.cluster.store.view().all(RELEASE_WATCHES))


@scenario
async def test_neither_an_election_nor_a_restart_hides_a_broken_release(world):
    site = await Site.start(world, {1: 0, 2: 0.3})
    await site.app.start(*release(2))
    await world.cluster.wait(60)
    await world.cluster.elect_leader()
    assert await site.first_issue(240) is not None
    await site.update_api(force_update=1)
    await world.cluster.elect_leader()
    for _ in range(10):
        await world.cluster.wait(30)
        issue = await site.issue()
        assert "before deploy 2" in issue.cause
    assert issue.fix.endswith(f"run `swarmpy service rollback --to 1 {API}`")
    await site.follow_advice(issue)


@scenario
async def test_a_restart_before_the_evidence_is_complete_does_not_hide_a_broken_release(world):
    site = await Site.start(world, {1: 0, 2: 0.3}, requests_per_s=4)
    await site.app.start(*release(2))
    assert await site.first_issue(120) is None
    await site.update_api(force_update=1)
    issue = await site.first_issue(300)
    assert issue is not None and "against 0% before deploy 2" in issue.cause
    await site.follow_advice(issue)


@scenario
async def test_an_update_without_a_deploy_is_a_release_and_halving_its_errors_ends_the_issue(world):
    site = await Site.start(world, {1: 0, 2: 0.4, 3: 0.1})
    await site.update_api(container=release(2)[1].spec.task.container)
    issue = await site.first_issue(300)
    assert f"against 0% before version 2 of {API}, created by {ADMIN.user} at " in issue.cause
    await site.app.start(*release(3))
    await world.cluster.wait(180)
    assert await site.first_issue(300) is None


@scenario
async def test_no_rollback_is_advised_after_a_deploy_that_removed_a_service(world):
    site = await Site.start(world, {1: 0, 2: 0.3})
    await site.app.deploy(*release(1), service("cache", 1))
    await world.cluster.wait(120)
    await site.app.start(*release(2), prune=True)
    assert "deploy the earlier Compose file again" in (await site.first_issue(300)).fix
