import asyncio
from types import SimpleNamespace

from swarmpy.model.node import NodeDescription
from swarmpy.worker.membership.description import NodeDescriber
from tests.support.clock import FakeClock, settle


class FakeRuntime:
    networks = None

    def __init__(self):
        self.version = ""
        self.rebooter = self

    async def describe(self):
        return NodeDescription(hostname="node1", container_runtime=self.version)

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
