"""The issue about data that tasks write outside their volumes, and its acknowledgement."""

from functools import partial

import pytest

from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.unsaved_files import check_rescue_limit
from swarmpy.manager.api.data_overrides import acknowledge_data
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model import features
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import NodeState
from swarmpy.model.storage.unsaved_files import MAX_RESCUED_BYTES, MAX_RESCUES, UnsavedFiles
from swarmpy.model.workload.service import Service
from tests.support.api import api as control_api
from tests.support.api import set_feature_level
from tests.support.store import put


@pytest.fixture
async def api():
    async with control_api() as harness:
        await put(harness.store, NODES, Node("n", NodeSpec("a"), state=NodeState.READY))
        await set_feature_level(harness, 10)
        spec = ServiceSpec(name="web", mode=ServiceMode(replicas=0))
        await put(harness.store, SERVICES, Service("s", spec, has_safe_defaults=True))
        yield harness


def reports(*files):
    return {"n": StatsReport(unsaved_files=files)}


def issues(api, *files):
    return find_issues(Observations(api.store.view(), 0, reports(*files))).issues


async def test_the_issue_has_a_command_for_each_task(api):
    running, stopped = UnsavedFiles("web", "t2", ("/my app/a.db",)), UnsavedFiles("web", "t1", ("/a.db",), (), "v")
    (issue,) = issues(api, running, stopped, UnsavedFiles("removed", "t3", ("/a.db",)))
    assert issue.summary == "service web has data outside its volumes"
    assert "`swarmpy volume export --node a -o v.tar v`, `swarmpy service cp 't2:/my app' web-t2-1`" in issue.fix


async def test_acknowledged_paths_are_not_reported_for_later_tasks(api):
    acknowledge = partial(acknowledge_data, "web", reports(UnsavedFiles("web", "t1", ("/a.db",), ("/app/",))))
    assert await api.store.update(acknowledge) == ["/a.db", "/app/"]
    assert issues(api, UnsavedFiles("web", "t2", ("/a.db",), ("/app/x",))) == []
    (issue,) = issues(api, UnsavedFiles("web", "t2", ("/a.db", "/app/new.db")))
    assert "written /app/new.db outside" in issue.cause


@pytest.mark.parametrize("known", [{}, {"n": StatsReport(unsaved_files=None)}])
async def test_an_alert_does_not_end_before_the_nodes_have_reported(api, known):
    assert "unsaved_files/s" in find_issues(Observations(api.store.view(), 0, known)).undecided
    assert "unsaved_files/s" not in find_issues(Observations(api.store.view(), 0, reports())).undecided


def rescue(name, size_bytes=1, *, is_displaced=False):
    return UnsavedFiles("web", name, (), ("/a",), f"web_rescued-{name}", size_bytes, is_displaced)


async def test_each_rescue_of_a_moved_replica_is_acknowledged_by_itself(api):
    await set_feature_level(api, features.LEVEL)
    first, second = rescue("t1", is_displaced=True), rescue("t2", is_displaced=True)
    assert await api.store.update(partial(acknowledge_data, "web", reports(first))) == [
        "the rescued volume web_rescued-t1"
    ]
    assert issues(api, first) == []
    (issue,) = issues(api, first, second)
    assert "web_rescued-t2" in issue.fix and "web_rescued-t1" not in issue.fix


@pytest.mark.parametrize("sizes", [[MAX_RESCUED_BYTES - 1, 1], [0] * MAX_RESCUES])
async def test_a_deploy_is_refused_until_large_rescues_are_acknowledged(api, sizes):
    def check(*files):
        check_rescue_limit(api.store.view(), reports(*files), api.store.view().all(SERVICES))

    await set_feature_level(api, features.LEVEL)
    await api.store.update(partial(acknowledge_data, "web", reports(rescue("t"))))
    rescues = [rescue(f"t{number}", size) for number, size in enumerate(sizes)]
    check(*rescues[1:])
    assert issues(api, *rescues[1:]) == []
    with pytest.raises(SwarmError, match=r"the limit is .*swarmpy service acknowledge web"):
        check(*rescues)
    assert "its deploys are refused" in issues(api, *rescues)[0].cause
    await api.store.update(partial(acknowledge_data, "web", reports(*rescues)))
    check(*rescues)
