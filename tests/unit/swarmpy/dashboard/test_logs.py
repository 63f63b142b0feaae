"""The log page's stream and download, terminal colors, and the timeline that links to logs."""

import asyncio
import math
import re
from html import unescape

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.client import Code, LogBatch, LogLine, SwarmError
from swarmpy.client.log_lines import MissingNode
from swarmpy.dashboard.ansi import MAX_SEQUENCES, parse_spans
from swarmpy.dashboard.logs import (
    BACKLOG_LINES,
    EARLIER_LINES,
    MAX_LINE_BYTES,
    RETRY_PAUSE_S,
    LogRequest,
    format_lines,
    stream_logs,
)
from swarmpy.dashboard.state import ClusterState
from swarmpy.dashboard.time_zones import COOKIE, parse_zone
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.deploys.history import HistoryEntry
from swarmpy.model.logs.requests import RequestFilter
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.pattern import parse_pattern
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service, SourceRevision
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.unit.swarmpy.dashboard.fakes import FakeClient, dashboard, returning

SILENT = MissingNode("n2", "two", "did not respond")
NOTICE = "lines may be missing: node two did not respond"


def line(data):
    return LogLine("t1", "n1", 1.0, data, service="web", slot="1", node_name="one")


@pytest.mark.parametrize(
    ("text", "spans"),
    [
        ("\x1b[1;31ma\x1b[22mb\x1b[mc", [("a", "fg-1 bold"), ("b", "fg-1"), ("c", "")]),
        ("\x1b[92;104ma\x1b[39mb", [("a", "fg-2 bg-4"), ("b", "bg-4")]),
        ("\x1b[38;5;196;4ma\x1b[38;2;0;10;255mb", [("a", "fg-1 underline"), ("b", "fg-4 underline")]),
        ("\x1b[38ma\x1b[38;2;1mb", [("a", ""), ("b", "")]),
        ("\x1b]0;title\x07\x1b[2K\x1b(Ba\0\tb\r", [("a\tb", "")]),
        ("\r10\r50\r100\r", [("10 50 100", "")]),
        ("\x1b[31ma" * (MAX_SEQUENCES + 1), [("a" * (MAX_SEQUENCES + 1), "")]),
    ],
    ids=range(7),
)
def test_escape_sequences_become_classes(text, spans):
    assert parse_spans(text) == spans


@given(st.text().filter(str.strip))
def test_search_text_is_literal(text):
    assert parse_pattern(LogRequest.from_parameters({"q": text}).grep).is_in(text)


def test_matches_are_marked_and_long_lines_truncated():
    first, second = format_lines([line(b"\xff \x1b[31mERROR!"), line(b"x" * 2 * MAX_LINE_BYTES)], "(?i)error")
    assert first["spans"] == [("\ufffd ", ""), ("ERROR", "found"), ("!", "fg-1")]
    assert len(second["spans"][0].text) == MAX_LINE_BYTES


def searching(*results):
    """Return a client whose searches yield or raise the results, and the list of its searches."""
    client, searches = FakeClient(), []

    async def search_logs(ref, **options):
        searches.append({"ref": ref} | {name: value for name, value in options.items() if value})
        for result in results:
            if isinstance(result, SwarmError):
                raise result
            yield result

    client.search_logs = search_logs
    return client, searches


async def receive(socket, key):
    while not (logs := (await socket.receive_json()).get("logs", {})).get(key):
        pass
    return logs


async def test_stream_names_silent_nodes_and_restarts_only_for_another_search():
    client, searches = searching(LogBatch((line(b"apple"),), (str(SILENT),), (SILENT,), caught_up=True))
    async with dashboard(client) as (http, origin, _), http.ws_connect("/live", origin=origin) as socket:
        await socket.send_str("/logs?service=removed")
        logs = await receive(socket, "complete")
        assert (logs["lines"][0]["source"], logs["notices"], logs["older"]) == ("web.1", [NOTICE], False)
        await socket.send_str("/logs?service=removed&page=2")
        await socket.receive_json()
        await socket.send_str("/logs?stack=shop&q=a.b&since=5&until=9")
        await receive(socket, "complete")
    assert searches == [
        {"ref": "removed", "last": BACKLOG_LINES, "follow": True},
        {"ref": "", "stack": "shop", "grep": r"(?i)a\.b", "since": 5, "until": 9, "last": BACKLOG_LINES},
    ]


async def test_search_restarts_when_a_missing_node_returns():
    clock, client, sent = FakeClock(), FakeClient(), []
    batches = [LogBatch((), (str(SILENT),), (SILENT,), caught_up=True)]

    async def search_logs(ref, *, follow, **options):
        yield batches[0]
        if follow:
            await asyncio.Event().wait()

    async def send(message):
        sent.append(message["logs"])

    async def pass_time():
        for _ in range(50):
            await settle()
            await clock.advance(RETRY_PAUSE_S)

    client.search_logs = search_logs
    request = LogRequest.from_parameters({"service": "web"})
    stream = asyncio.create_task(stream_logs(ClusterState(client, clock), request, send))
    await pass_time()
    assert [(message["clear"], message.get("notices")) for message in sent] == [(True, None), (False, [NOTICE])]
    batches[0] = LogBatch((line(b"apple"),), caught_up=True)
    await pass_time()
    stream.cancel()
    cleared, found = sent[2:]
    assert (cleared, len(found["lines"]), found["notices"]) == ({"clear": True}, 1, [])


async def test_requests_are_searched_by_route_and_kind():
    client, searches = searching(LogBatch((line(b"status=502"),), caught_up=True))
    client.search_requests = client.search_logs
    async with dashboard(client) as (http, origin, _), http.ws_connect("/live", origin=origin) as socket:
        url = "/logs?requests=failed&route=shop.test/api&since=5"
        assert "swarmpy route logs --since 5 --failed shop.test/api" in await (await http.get(url)).text()
        await socket.send_str(url)
        (found,) = (await receive(socket, "complete"))["lines"]
    assert (found["source"], found["spans"]) == ("web", [["status=502", ""]])
    assert searches == [{"ref": RequestFilter("shop.test/api", kinds=("failed",)), "since": 5, "last": BACKLOG_LINES}]


async def test_result_links_to_the_lines_around_it():
    client, searches = searching(
        LogBatch((line(b"apple"),) * BACKLOG_LINES), LogBatch((line(b"pear"),), caught_up=True)
    )
    async with dashboard(client) as (http, origin, _), http.ws_connect("/live", origin=origin) as socket:
        await socket.send_str("/logs?stack=shop&q=pear&stderr=1")
        (found,) = (await receive(socket, "complete"))["lines"]
        await socket.send_str(found["context"])
        logs = await receive(socket, "complete")
    assert (logs["lines"], logs["older"], logs["later"]) == ([], True, True)
    assert searches[0]["stderr_only"]
    assert searches[1:] == [
        {"ref": "t1", "until": math.nextafter(1, 0), "last": EARLIER_LINES},
        {"ref": "t1", "since": 1, "follow": True},
    ]


async def test_bad_search_is_explained():
    client, searches = searching()
    async with dashboard(client) as (http, origin, _), http.ws_connect("/live", origin=origin) as socket:
        for query, message in (
            ("q=(&regex=1", "not a regular"),
            ("since=x", "a duration"),
            ("since=9&until=5", "ends"),
        ):
            await socket.send_str(f"/logs?service=web&{query}")
            assert message in (await receive(socket, "failed"))["notices"][0]
    assert searches == []


async def test_download_has_every_byte_and_notes_what_is_missing():
    client, searches = searching(
        LogBatch((line(b"\xff<b>"),), (str(SILENT),), (SILENT,)), SwarmError(Code.UNAVAILABLE, "no leader")
    )
    async with (
        dashboard(client) as (http, origin, _),
        http.post("/logs/download", data={"service": 'a"\r\nb'}, headers={"Origin": origin}) as response,
    ):
        assert response.headers["Content-Disposition"] == 'attachment; filename="a___b.log"'
        assert (await response.read()).splitlines() == [
            b"1970-01-01T00:00:01.000000Z web.1@one | \xff<b>",
            b"swarmpy: warning: " + NOTICE.encode(),
            b"swarmpy: this file is incomplete: no leader",
        ]
    assert searches == [{"ref": 'a"\r\nb'}]


async def test_timeline_merges_its_sources_and_links_to_logs():
    web = Service("s1", ServiceSpec(name="web"))
    failed = (Task(f"t{n}", "s1", 1, 1, "n1", state=TaskState.FAILED, status_at=n * 1000.0) for n in (2, 3))
    client = FakeClient(web, *failed, Task("t4", "s1", 1, 1, crash_times=(1500.0, 2000.5), oom_times=(3000.1,)))
    source = SourceRevision("1a2b3c4d" * 5, is_dirty=True)
    client.services.history = returning([HistoryEntry("h", "s1", 1, web.spec, 1000.0, source=source)])
    events = [
        NodeEvent("task", "oom", "t3", 3000.0, {"service.id": "s1", "node": "one"}),
        NodeEvent("task", "fail", "t9", 3500.0, {"service.id": "other"}),
        NodeEvent("service", "update", "s1", 4000.0, {"replicas.old": "1", "replicas.new": "2"}),
    ]
    client.recent_events = returning((events, 1))
    client.cluster.issues = returning([ClusterIssue("k", "warning", "service", "s1", "web", "bad", since=5000.0)])
    async with dashboard(client, clock=FakeClock()) as (http, _, _), http.get("/services/web?tab=timeline") as response:
        html = unescape((await response.text()).partition('class="timeline"')[2].partition("</ol>")[0])
    assert re.findall("<b>(.*?)</b>", html) == [
        *("An issue began", "Scaled from 1 to 2", "web.1 ran out of memory", "web.1 failed"),
        *("A task failed", "Version 1 was deployed"),
    ]
    assert "/logs?service=web&task=t2&until=2060&at=2000.000" in html
    assert "/logs?service=web&since=3700&until=4060&at=4000.000" in html
    assert "commit 1a2b3c4-dirty" in html


async def test_a_deploy_is_one_entry_of_the_timeline():
    web = Service("s1", ServiceSpec(name="web"))
    client = FakeClient(web)
    client.services.history = returning([HistoryEntry("h", "s1", n, web.spec, n * 100.0) for n in (2, 1)])
    steps = ("rollout: updating", "release: hook", "hook: running", "hook: succeeded", "release: rolling")
    events = [NodeEvent("service", one, "s1", 200.0 + n, {"task": "t1"}) for n, one in enumerate(steps)]
    client.recent_events = returning(([*events, NodeEvent("service", "rollout: completed", "s1", 209.0, {})], 1))
    async with dashboard(client) as (http, _, _), http.get("/services/web?tab=timeline") as response:
        html = unescape((await response.text()).partition('class="timeline"')[2].partition("</ol>")[0])
    assert re.findall("<b>(.*?)</b>", html) == ["Version 2 was deployed", "Version 1 was deployed"]
    assert "completed its before-update command · finished updating in 9s" in html
    assert "/logs?service=web.before-update&task=t1" in html


async def timeline(*events, **cookies):
    client = FakeClient(Service("s1", ServiceSpec(name="web")))
    client.recent_events = returning((events, 1))
    async with dashboard(client) as (http, _, _):
        http.cookie_jar.update_cookies(cookies)
        async with http.get("/services/web?tab=timeline") as response:
            return unescape(await response.text())


async def test_timeline_links_to_the_output_of_a_before_update_command():
    html = await timeline(NodeEvent("service", "hook: failed", "s1", 10.0, {"task": "t1"}))
    assert "/logs?service=web.before-update&task=t1&at=10.000" in html


@pytest.mark.parametrize(
    ("cookie", "time", "name"), [("UTC:0", "00:00:10", "UTC"), ("Mars/Base:330", "05:30:10", "UTC+05:30")]
)
async def test_times_are_in_the_zone_of_the_browser(cookie, time, name):
    html = await timeline(NodeEvent("service", "hook: failed", "s1", 10.0, {}), **{COOKIE: cookie})
    assert f"Jan 01 {time}<" in html
    assert f"Times in {name}<" in html


@pytest.mark.parametrize("cookie", ["", "UTC", "../etc/passwd:0", "UTC:99999"])
def test_malformed_zone_is_ignored(cookie):
    assert parse_zone(cookie) is None
