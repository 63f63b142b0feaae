import asyncio
from types import SimpleNamespace

from swarmpy.model.cluster.node import NodeDescription
from swarmpy.worker.membership.description import NodeDescriber
from tests.support.clock import FakeClock, settle


class FakeRuntime:
    networks = None

    def __init__(self):
        self.version = ""
        self.rebooter = self

    async def describe(self):
        return NodeDescription(hostname="node1", container_runtime=self.version, addresses=("192.0.2.1",))

    def routed_subnets(self):
        return ("198.51.100.0/24",)

    async def capabilities(self):
        return ()


async def test_node_is_described_again_once_a_restarting_containerd_responds():
    clock, runtime, reasons = FakeClock(), FakeRuntime(), []
    describer = NodeDescriber(runtime, SimpleNamespace(report=None), clock)
    watch = asyncio.create_task(describer.report_container_runtime(SimpleNamespace(resend_description=reasons.append)))
    await describer.describe()
    await settle()
    await clock.advance(5)
    assert not reasons
    runtime.version = "containerd 1.7.24"
    await clock.advance(600)
    assert reasons == ["containerd responds again"]
    watch.cancel()


async def test_route_that_appears_while_a_session_is_being_opened_is_reported():
    reasons = []
    describer = NodeDescriber(FakeRuntime(), SimpleNamespace(report=None), FakeClock())
    await describer.describe()
    session = SimpleNamespace(connected_to="", resend_description=reasons.append)
    watch = asyncio.create_task(describer.report_routes(session))
    await settle()
    assert reasons[0] == "the machine has new routes to 198.51.100.0/24"
    watch.cancel()
