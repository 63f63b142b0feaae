"""Tests of client calls: typed results, retries with the same request id, pagination and deadlines."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from grpc import StatusCode
from grpc.aio import AioRpcError, Metadata

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client import (
    BlockingClient,
    Changes,
    Client,
    NodeFilter,
    ObjectKind,
    ServiceFilter,
    TaskFilter,
)
from swarmpy.client.adoptions import NodeAdoptions
from swarmpy.client.call import Caller
from swarmpy.client.containers import Containers
from swarmpy.client.images import Images
from swarmpy.client.node_client import NodeClient
from swarmpy.errors import Code, SwarmError, node_removed
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.deploys.adoption import ImagePull
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import Availability, ModeKind, NodeRole, Runtime
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.rpc.status import to_metadata
from swarmpy.util.ids import new_id
from tests.support.control import FakeCluster
from tests.support.registries import InstantClock

UNAVAILABLE = SwarmError(Code.UNAVAILABLE, "there is no leader")
TIME_FOR_AN_ANSWER_S = 2.0


def make_spec(name: str, replicas: int = 1) -> ServiceSpec:
    task = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(args=("sleep", "1")))
    return ServiceSpec(name=name, task=task, mode=ServiceMode(replicas=replicas), labels={"app": name})


async def test_service_lifecycle(client: Client, cluster: FakeCluster) -> None:
    created = await client.services.create(make_spec("web", replicas=2))
    assert created.service.spec == make_spec("web", replicas=2)
    listed = await client.services.get("web")
    assert (listed.status.desired, listed.status.running, listed.status.ready) == (2, 2, 2)
    scaled = await client.services.scale("web", 3)
    assert scaled.service.spec.mode.replicas == 3
    tasks = await client.tasks.list(TaskFilter(service_ids=(created.service.id,)))
    assert [task.slot for task in tasks] == [1, 2, 3]
    back = await client.services.rollback(scaled.service)
    assert back.service.spec.mode.replicas == 2
    task, version = await client.tasks.get(tasks[0].id)
    assert (task, version.task) == (tasks[0], created.service.spec.task)
    assert await client.services.remove("web") == created.service.id
    assert await client.services.list() == []


async def test_retry_reuses_the_request_id(client: Client, cluster: FakeCluster) -> None:
    await client.cluster.get()  # otherwise the check before the first write would get the failures
    cluster.failures = [UNAVAILABLE, SwarmError(Code.NOT_LEADER, "ask another manager")]
    await client.services.create(make_spec("web"))
    ids = [request.request_id for method, request in cluster.calls if method == "CreateService"]
    assert len(ids) == 3
    assert len(set(ids)) == 1
    await client.services.create(make_spec("db"))
    assert cluster.calls[-1][1].request_id != ids[0]


async def test_non_retryable_error_is_raised_immediately(client: Client, cluster: FakeCluster) -> None:
    await client.services.create(make_spec("web"))
    with pytest.raises(SwarmError) as caught:
        await client.services.create(make_spec("WEB"))
    assert caught.value.code is Code.ALREADY_EXISTS
    assert sum(method == "CreateService" for method, _ in cluster.calls) == 2


@pytest.mark.slow
async def test_retries_stop_at_the_deadline_with_the_last_error(client: Client, cluster: FakeCluster) -> None:
    cluster.failures = [UNAVAILABLE] * 1000
    with pytest.raises(SwarmError, match="there is no leader"):
        await client.nodes.list(timeout_s=TIME_FOR_AN_ANSWER_S)
    cluster.failures = []


@pytest.mark.slow
async def test_removed_node_is_reported_instead_of_lost_quorum(client: Client, cluster: FakeCluster) -> None:
    cluster.failures = [UNAVAILABLE] * 1000
    cluster.info.error, cluster.info.error_reason = node_removed().message, node_removed().reason.value
    with pytest.raises(SwarmError, match="this node was removed from the cluster: run `swarmpy swarm leave --force`"):
        await client.nodes.list(timeout_s=TIME_FOR_AN_ANSWER_S)
    cluster.failures = []


async def test_timeout_of_the_last_attempt_does_not_hide_earlier_errors() -> None:
    silence = AioRpcError(StatusCode.DEADLINE_EXCEEDED, Metadata(), Metadata(), "Deadline Exceeded")
    answers = [
        AioRpcError(StatusCode.UNAVAILABLE, Metadata(), Metadata(*to_metadata(UNAVAILABLE)), UNAVAILABLE.message)
    ]

    async def reachable() -> None:
        return None

    async def method(request: str, *, timeout: float | None = None) -> str:
        raise answers.pop() if answers else silence

    with pytest.raises(SwarmError, match="there is no leader"):
        await Caller(reachable, timeout_s=0.2)(method, "request")
    assert not answers
    with pytest.raises(SwarmError, match=r"no response within 0.2 s"):
        await Caller(reachable, timeout_s=0.2)(method, "request")


async def test_a_stacks_volumes_are_awaited_on_a_busy_node_whose_timeout_names_it() -> None:
    clock = InstantClock()

    async def reachable() -> None:
        return None

    async def method(request: Any, *, timeout: float, metadata: Any) -> None:
        await clock.sleep(timeout)
        raise AioRpcError(StatusCode.DEADLINE_EXCEEDED, Metadata(), Metadata(), "Deadline Exceeded")

    transport: Any = SimpleNamespace(control=lambda *_: SimpleNamespace(ListOfStack=method))
    with pytest.raises(SwarmError, match="within 600 s: node n2 may be very busy"):
        await NodeClient("n2", transport, Caller(reachable, timeout_s=10, clock=clock)).volumes.list_of_stack("shop")


async def test_an_adoption_does_not_wait_out_a_rate_limit() -> None:
    limit, clock, timeouts_s = SwarmError(Code.RESOURCE_EXHAUSTED, "rate limit", retryable=True), InstantClock(), []

    async def reachable() -> None:
        return None

    async def pull(request: Any, *, timeout: float) -> None:
        timeouts_s.append(timeout)
        assert len(timeouts_s) == 1, "the pull was repeated"
        await clock.sleep(30)
        raise AioRpcError(StatusCode.RESOURCE_EXHAUSTED, Metadata(), Metadata(*to_metadata(limit)), limit.message)

    stub: Any = SimpleNamespace(PullImage=pull)
    with pytest.raises(SwarmError, match="rate limit"):
        await NodeAdoptions(stub, Caller(reachable, clock=clock)).pull_image(ImagePull("redis", "blog", None))
    assert timeouts_s[0] > 600


@pytest.mark.parametrize(
    "upload",
    [
        lambda stub, call, pieces: Images(stub, call).load(pieces),
        lambda stub, call, pieces: Containers(stub, call).copy_in("web", "/", pieces),
    ],
    ids=["load", "copy"],
)
async def test_partially_consumed_upload_is_not_retried(upload: Callable[..., Awaitable[object]]) -> None:
    answers = [
        AioRpcError(StatusCode.UNAVAILABLE, Metadata(), Metadata(*to_metadata(UNAVAILABLE)), UNAVAILABLE.message)
    ]
    taken: list[bytes] = []

    async def reachable() -> None:
        return None

    async def archive() -> AsyncIterator[bytes]:
        for piece in (b"beginning", b"end"):
            yield piece

    async def take(requests: AsyncIterator[Any], *, timeout: float) -> Any:
        async for request in requests:
            taken.append(request.data)
            if request.data and answers:
                raise answers.pop()
        return SimpleNamespace(names=())

    stub = SimpleNamespace(Load=take, CopyIn=take)
    with pytest.raises(SwarmError, match="there is no leader"):
        await upload(stub, Caller(reachable), archive())
    assert taken == [b"", b"beginning"]


async def test_upload_waits_for_a_starting_node() -> None:
    reasons = [SwarmError(Code.UNAVAILABLE, "swarmpyd is starting")] * 2

    def reachable() -> Awaitable[None]:  # no coroutine function itself
        return settled()

    async def settled() -> None:
        if reasons:
            raise reasons.pop()

    async def take(requests: AsyncIterator[int], *, timeout: float) -> list[int]:
        return [request async for request in requests]

    async def pieces() -> AsyncIterator[int]:
        yield 1

    assert await Caller(reachable).upload(take, pieces(), 5.0) == [1]


async def test_a_stale_version_is_out_of_sequence(client: Client, cluster: FakeCluster) -> None:
    service = (await client.services.create(make_spec("web"))).service
    await client.services.update(service, make_spec("web", replicas=2))
    with pytest.raises(SwarmError) as caught:
        await client.services.update(service, make_spec("web", replicas=3))
    assert caught.value.code is Code.OUT_OF_SEQUENCE


async def test_scale_retries_after_a_concurrent_update(client: Client, cluster: FakeCluster) -> None:
    await client.services.create(make_spec("web"))
    cluster.touched.add("web")
    assert (await client.services.scale("web", 4)).service.spec.mode.replicas == 4


async def test_only_replicated_services_scale(client: Client, cluster: FakeCluster) -> None:
    spec = msgspec.structs.replace(make_spec("agent"), mode=ServiceMode(kind=ModeKind.GLOBAL))
    cluster.put(Service(id="agent", spec=spec))
    with pytest.raises(SwarmError, match="service agent is global: only replicated services and replicated jobs"):
        await client.services.scale("agent", 2)


async def test_lists_fetch_all_pages(client: Client, cluster: FakeCluster) -> None:
    cluster.page_size = 3
    for number in range(8):
        await client.services.create(make_spec(f"s{number}"))
    listed = await client.services.list()
    assert sorted(one.service.name for one in listed) == [f"s{number}" for number in range(8)]
    assert sum(method == "ListServices" for method, _ in cluster.calls) == 3
    tasks, revision = await client.tasks.snapshot()
    assert (len(tasks), revision) == (8, cluster.revision)
    named = await client.services.list(ServiceFilter(names=("s1", "s2"), labels={"app": ""}))
    assert [one.service.name for one in named] == ["s1", "s2"]


async def test_nodes_and_cluster(client: Client, cluster: FakeCluster) -> None:
    node = await client.nodes.get("n1")
    drained = msgspec.structs.replace(node.spec, availability=Availability.DRAIN)
    assert (await client.nodes.update(node, drained)).spec == drained
    assert await client.nodes.list(NodeFilter(availabilities=(Availability.ACTIVE,))) == []
    assert [one.name for one in await client.nodes.list(NodeFilter(roles=(NodeRole.MANAGER,)))] == ["n1"]
    with pytest.raises(SwarmError, match="not down"):
        await client.nodes.remove("n1")
    assert await client.nodes.remove("n1", force=True) == node.id
    info = await client.cluster.get()
    updated = await client.cluster.update(info.cluster, ClusterSpec(task_history_limit=1))
    assert updated.spec.task_history_limit == 1
    assert (await client.cluster.rotate_join_token(NodeRole.WORKER)).tokens.worker.endswith("worker2")
    assert (await client.node.info()).cluster_id == info.cluster.id
    joined = await client.node.join("127.0.0.1:2377", cluster.tokens.manager)
    assert joined.role is NodeRole.MANAGER
    await client.node.leave(force=True)


async def test_a_watch_gives_the_changes_after_a_revision(client: Client, cluster: FakeCluster) -> None:
    service = (await client.services.create(make_spec("web"))).service
    seen: list[Changes] = []
    async with aclosing(client.watch(since=service.version, kinds=(ObjectKind.TASK,))) as stream:
        async for changes in stream:
            seen.append(changes)
            if len(seen) == 2:
                break
    assert (seen[0].revision, seen[0].changes) == (service.version, ())
    (change,) = seen[1].changes
    assert isinstance(change.object, Task)
    assert change.object.service_id == service.id
    assert not change.removed


async def test_streams_are_retried_while_there_is_no_leader(client: Client, cluster: FakeCluster) -> None:
    cluster.output = [pb.LogLine(data=b"hello")]
    cluster.failures = [UNAVAILABLE] * 2
    async with aclosing(client.watch()) as changes:
        assert (await anext(changes)).revision == cluster.revision
    cluster.failures = [UNAVAILABLE] * 2
    assert [line.data async for batch in client.search_logs("web") for line in batch.lines] == [b"hello"]


async def test_logs_resume_after_the_last_received_line(client: Client, cluster: FakeCluster) -> None:
    """Of the last time there may be more lines than had come."""
    lines = [pb.LogLine(task_id="t", at=at, data=data) for at, data in ((1.0, b"a"), (2.0, b"b"), (2.0, b"c"))]
    cluster.output, cluster.broken_logs = lines, [2]
    assert [line.data async for batch in client.search_logs("web") for line in batch.lines] == [b"a", b"b", b"c"]
    assert [request.since for method, request in cluster.calls if method == "SearchLogs"] == [0.0, 2.0]


async def test_logs_ask_only_for_current_tasks(client: Client, cluster: FakeCluster) -> None:
    cluster.output = [pb.LogLine(task_id="t", at=1.0, data=b"a")]
    for read in (client.logs, client.search_logs):
        assert [line.data async for batch in read("web") for line in batch.lines] == [b"a"]
    assert [request.current_only for method, request in cluster.calls if method == "SearchLogs"] == [True, False]


async def test_a_watch_from_too_long_ago_is_compacted(client: Client, cluster: FakeCluster) -> None:
    cluster.compacted = 100
    with pytest.raises(SwarmError) as caught:
        await anext(client.watch(since=5))
    assert caught.value.code is Code.COMPACTED


def test_the_blocking_client_runs_the_same_calls(cluster: FakeCluster, tmp_path: Path) -> None:
    with BlockingClient(state_dir=tmp_path) as swarm:
        service = swarm.run(swarm.client.services.create(make_spec("web"))).service
        assert [one.service.id for one in swarm.iterate(swarm.client.services.iterate())] == [service.id]
        for changes in swarm.iterate(swarm.client.watch(since=service.version)):
            if changes.changes:
                break
        assert isinstance(changes.changes[0].object, Task | Service)


def test_request_ids_come_from_the_given_source() -> None:
    async def nothing() -> None:
        return None

    call = Caller(nothing, random_bytes=lambda size: b"\x01" * size)
    assert call.request_id() == new_id(lambda size: b"\x01" * size)


async def test_reads_may_be_stale(cluster: FakeCluster, tmp_path: Path) -> None:
    cluster.output = [pb.LogLine(data=b"hello")]
    async with Client.connect(state_dir=tmp_path, timeout_s=5.0) as current:
        await current.nodes.list()
    assert cluster.stale_reads == []
    async with Client.connect(state_dir=tmp_path, timeout_s=5.0, stale=True) as client:
        assert [node.name for node in await client.nodes.list()] == ["n1"]
        async with aclosing(client.watch()) as changes:
            assert (await anext(changes)).revision == cluster.revision
        assert [batch async for batch in client.search_logs("web")] != []
    assert cluster.stale_reads == ["ListNodes", "Watch", "SearchLogs"]


def test_blocking_client_supports_stale_reads(cluster: FakeCluster, tmp_path: Path) -> None:
    with BlockingClient(state_dir=tmp_path, stale=True) as swarm:
        swarm.run(swarm.client.nodes.list())
    assert cluster.stale_reads == ["ListNodes"]
