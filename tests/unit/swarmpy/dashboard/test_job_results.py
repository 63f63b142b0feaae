"""The dashboard shows whether a job works, and when it last did."""

import pytest

from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.spec.service_spec import Schedule, ServiceMode, ServiceSpec
from swarmpy.model.states import ModeKind
from swarmpy.model.workload.job import Run, RunSummary
from swarmpy.model.workload.service import Service
from tests.support.clock import FakeClock
from tests.unit.swarmpy.dashboard.fakes import FakeClient, dashboard, returning
from tests.unit.swarmpy.dashboard.test_pages import get


@pytest.mark.parametrize(("condition", "badge"), [("job_failed", "Failing"), ("job_stuck", "Stuck"), ("", "Running")])
async def test_a_job_shows_its_state_and_its_last_success(condition, badge):
    clock = FakeClock(1e6)
    spec = ServiceSpec(name="report", mode=ServiceMode(ModeKind.REPLICATED_JOB, schedule=Schedule("@hourly")))
    earlier = RunSummary(last_success_at=clock.now() - 7 * 3600)
    client = FakeClient(Service("s1", spec, runs=(Run(9, 1, clock.now() - 600),), earlier_runs=earlier))
    issue = ClusterIssue("key", "warning", "service", "s1", "report", "has a problem", condition=condition)
    client.cluster.issues = returning([issue] if condition else [])
    async with dashboard(client, clock=clock) as (http, _, _):
        for path in ("/jobs", "/jobs/report"):
            text = (await get(http, path)).text
            assert badge in text and "Last success" in text and "7 h ago" in text
