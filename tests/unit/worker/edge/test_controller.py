"""What the controller reports about an HAProxy that does not respond."""

import asyncio

from swarmpy.api.v1 import edge_pb2
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.networking.route import EdgeSpec, RouteSpec
from swarmpy.rpc.convert import to_proto
from swarmpy.worker.edge.controller import SLOW_START_S, EdgeController
from swarmpy.worker.edge.plan import Source
from swarmpy.worker.edge.process import HaproxyProcess
from swarmpy.worker.edge.runtime_api import RuntimeApi
from tests.support.clock import FakeClock
from tests.support.haproxy_supervisor import SyncOnlySupervisor
from tests.support.ports import free_port


async def test_a_starting_haproxy_is_no_problem_until_it_is_overdue(tmp_path):
    clock, has_status, started_s = FakeClock(), asyncio.Event(), []

    async def start_late():
        await clock.sleep(2 * SLOW_START_S)
        started_s.append(clock.monotonic())

    process = HaproxyProcess(tmp_path, ["127.0.0.1"], SyncOnlySupervisor(start_late))
    api, endpoints = RuntimeApi(process.admin_socket), EndpointsUpdate(revision=0, complete=True)
    controller = EdgeController(
        process, api, tmp_path / "routes", lambda: endpoints, has_status.set, clock, print, lambda: Source("127.0.0.1")
    )
    route = edge_pb2.EdgeRoute(service_id="web", spec=to_proto(RouteSpec(host="a.test", port=80)))
    settings = to_proto(EdgeSpec(http_port=free_port(), https_port=free_port()))
    controller.put(edge_pb2.EdgeUpdate(revision=1, complete=True, settings=settings, routes=[route]))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(controller.run())
        await clock.run_until_complete(has_status.wait())
        running.cancel()
    assert clock.monotonic() - started_s[0] >= SLOW_START_S
    assert "HAProxy does not respond" in controller.status[1][0]
