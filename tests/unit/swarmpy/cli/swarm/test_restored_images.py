"""The wait for images at the end of a restore."""

from __future__ import annotations

import io
from types import SimpleNamespace

import pytest

from swarmpy.cli.session import Session
from swarmpy.cli.swarm.restored_images import wait_for_images
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.swarm_image import SwarmImage, SwarmImageStatus
from swarmpy.model.states import NodeState


def status(version, *, ready=(), users=("web",), earlier=(), holders=("old",), **fields):
    image = SwarmImage(id="image", version=version, holders=holders, **fields)
    return SwarmImageStatus(image=image, ready_holders=ready, users=users, earlier_users=earlier)


BACK = status(9, holders=("old", "new"))


class RestoredSwarm:
    """A client and its clock. `timeline` has the status of the only image from each second on."""

    def __init__(self, timeline):
        self.timeline, self.now_s = timeline, 0.0
        self.swarm_images, self.nodes = SimpleNamespace(list=self.list_images), SimpleNamespace(list=self.list_nodes)
        self.cluster = SimpleNamespace(get=self.get_cluster)

    async def list_images(self):
        return [self.timeline[max(at_s for at_s in self.timeline if at_s <= self.now_s)]]

    async def list_nodes(self):
        return [Node(id="old", state=NodeState.UNKNOWN), Node(id="new", state=NodeState.READY)]

    async def get_cluster(self):
        return SimpleNamespace(cluster=Cluster(id="c"))

    async def sleep(self, delay_s):
        self.now_s += delay_s

    async def wait(self):
        session = Session(out=io.StringIO(), err=io.StringIO(), environ={}, now=lambda: self.now_s, clock=self)
        return await wait_for_images(session, self)


@pytest.mark.parametrize(
    "timeline",
    [
        {0: status(1, users=())},
        {0: status(1, new_holder="new"), 600: BACK},
        {0: status(1, new_holder="new"), 1: status(2, problem="denied"), 21: BACK},
        {0: status(1, ready=("old",)), 1: status(3, ready=("old",), problem="x"), 12: status(3, problem="x"), 21: BACK},
    ],
    ids=["unused", "slow copy", "outdated credentials", "holder not down yet"],
)
async def test_the_wait_ends_when_the_needed_images_are_back(timeline):
    swarm = RestoredSwarm(timeline)
    assert (await swarm.wait(), swarm.now_s) == ([], max(timeline))


@pytest.mark.parametrize(
    ("timeline", "after_s", "message"),
    [
        ({0: status(1), 2: status(3, problem="no backup")}, 2, "web cannot start (no backup)"),
        ({0: status(1, users=(), earlier=("api",))}, 90, "api cannot roll back (no node that holds it has connected"),
    ],
    ids=["failed", "never tried"],
)
async def test_a_missing_image_is_an_error(timeline, after_s, message):
    swarm = RestoredSwarm(timeline)
    (error,) = await swarm.wait()
    assert message in error
    assert swarm.now_s == after_s
