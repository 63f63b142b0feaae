"""The outages that the soak allows."""

from __future__ import annotations

import pytest

from scripts.qualify.soak import outages
from scripts.qualify.soak.actions import ACTIONS
from scripts.qualify.soak.outages import Placement
from scripts.qualify.soak.plan import Step
from scripts.trial.accounting import WEB_CLIENTS, Period
from scripts.trial.load.records import Operation

BY_NAME = {action.name: action for action in ACTIONS}
SPREAD = Placement(database=0, web={0, 1, 2})
REROUTING = [(100, 113.6), (140, 154)]


def ran(*names, host=1):
    return [(Step(BY_NAME[name], host, duration_s=40), Period(100, 140)) for name in names]


def allowed(client, steps, placement=SPREAD):
    return [(period.start_s, period.end_s) for period in outages.allowed_outages(client, steps, placement)]


def test_every_fault_has_a_bound():
    assert outages.BOUNDS.keys() == {action.name for action in ACTIONS if action.is_fault}


@pytest.mark.parametrize(
    ("names", "host", "page", "upload"),
    [
        (["killed-deploy", "drain"], 1, [], []),
        (["deploy", "move"], 1, [(100, 170)], []),
        (["partition"], 1, REROUTING, REROUTING),
        (["partition", "backup"], 0, [(100, 154)], REROUTING),
        (["partial-partition"], 1, REROUTING, REROUTING),
        (["partial-partition"], 2, [(100, 154)], REROUTING),
        (["total-partition"], 1, [(100, 154)], [(100, 154)]),
        (["crash-without-quorum"], 1, [(100, 184)], [(100, 184)]),
        (["manager-kills"], 0, [], []),
        (["power-cut"], 0, [(100, 184)], REROUTING),
        (["full-disk"], 1, [], []),
        (["full-disk"], 0, [(100, 230)], []),
        (["stalled-disk"], 1, [(100, 214)], [(100, 214)]),
        (["partition", "power-cut"], 1, [(100, 198)], [(100, 198)]),
        (["partition", "move"], 1, [(100, 184)], [(100, 154)]),
    ],
)
def test_bounds_by_kind_of_step(names, host, page, upload):
    assert (allowed("page", ran(*names, host=host)), allowed("upload", ran(*names, host=host))) == (page, upload)


def test_uploads_need_a_host_that_has_all_web_replicas():
    assert allowed("upload", ran("partition"), Placement(database=0, web={1})) == [(100, 154)]


def test_only_failures_outside_the_allowed_periods_count():
    served = [Operation(client, "k", 91, 92) for client in WEB_CLIENTS]
    failed = [Operation("page", "k", start_s, start_s + 2, "502") for start_s in (80, 113, 120, 130, 141, 300)]
    assert list(outages.excess_failures([*served, *failed], ran("partition"), SPREAD, Period(90, 200))) == [
        "2 page requests failed from 22 s to 32 s of the round "
        "(allowed: from 0 s to 14 s and from 40 s to 54 s): {'502': 2}"
    ]


def test_a_client_without_requests_does_not_pass():
    served = [Operation(client, "k", 91, 92) for client in ("page", "order")]
    found = outages.excess_failures(served, ran("deploy"), SPREAD, Period(90, 200))
    assert list(found) == ["the upload client has finished no request"]
