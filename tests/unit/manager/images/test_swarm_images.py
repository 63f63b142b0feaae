"""The image API, the replicator and the directory over a real store, with nodes that only record their calls."""

from __future__ import annotations

import asyncio
import random
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import LOCAL_ADMIN, Principal, acting_as
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.access.roles import check_roles
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.swarm_images import image_issues
from swarmpy.manager.api.nodes import NodesApi
from swarmpy.manager.api.swarm_images import SwarmImagesServicer
from swarmpy.manager.api.tunnels.image_calls import authorize_blob_write
from swarmpy.manager.images import plan
from swarmpy.manager.images.directory import ImageDirectoryServicer
from swarmpy.manager.images.limits import check_image_exists
from swarmpy.manager.images.loop import POLL_INTERVAL_S, RETRY_DELAY_S, ImageReplicator
from swarmpy.manager.store.tables import CLUSTERS, NODES, SWARM_IMAGES, TASKS
from swarmpy.model import features
from swarmpy.model.access.users import Grant, Quota, Role
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Platform
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.spec.swarm_image import SwarmImage
from swarmpy.model.states import Availability, NodeRole, NodeState, Runtime, TaskState
from swarmpy.model.workload.task import Task
from swarmpy.rpc.policy import PACKAGE
from tests.support.clock import FakeClock, settle
from tests.support.cluster import FakeCluster, run_control_loops
from tests.support.images import ImageBuilder, index
from tests.support.store import put, running_store
from tests.support.swarm_images import documents_of, part_of
from tests.support.users import access_api, grant, in_stack

BASE = bytes(range(256)) * 40


def built(top=b"1", **options):
    return ImageBuilder().raw_layer(BASE, "none").raw_layer(top * 1024, "none").build(**options)


def deployer(stack, image_bytes=0):
    granted = Grant(role=Role.DEPLOYER, stacks=(stack,), quota=Quota(image_bytes=image_bytes))
    return Principal("ann", (granted,), method=f"{PACKAGE}SwarmImages/BeginUpload")


class ImageSwarm(FakeCluster):
    """Nodes in `full` refuse every copy. `unverified` has the layers of the latest verification.

    The layers in `forged` fail their verification, and those in `absent` have not reached the node.
    """

    def __init__(self, store):
        super().__init__(store, FakeClock())
        self.api = SwarmImagesServicer(GuardedStore(store, (check_roles,), ()), self.clock, self._connect)
        self.directory = ImageDirectoryServicer(store, str, partial(asyncio.sleep, 0))
        self.full, self.forged, self.absent, self.unverified = set(), set(), set(), []

    @asynccontextmanager
    async def _connect(self, node_id):
        async def prepare(image, documents, known):
            await self.hold(node_id, image)
            return [pb.MissingBlob(blob={"digest": one.digest}) for one in image.layers if one.digest not in known]

        async def verify(image, unverified, *, unpack=False):
            self.unverified, self.has_unpacked = [layer.digest for layer in unverified], unpack
            if self.absent.intersection(layer.digest for layer in image.layers):
                raise SwarmError(Code.UNAVAILABLE, "the node has not received a layer")
            if self.forged.intersection(self.unverified):
                raise SwarmError(Code.CORRUPT, "a layer is damaged")

        yield SimpleNamespace(image_copies=SimpleNamespace(prepare=prepare, verify=verify))

    async def hold(self, node_id, image):
        if node_id in self.full:
            raise SwarmError(Code.RESOURCE_EXHAUSTED, f"node {node_id}: the disk is full")

    async def begin(self, image, stack="shop", caller=LOCAL_ADMIN):
        with acting_as(caller):
            request = pb.BeginUploadRequest(stack=stack, name="web", documents=documents_of(image))
            return await self.api.BeginUpload(request, None)

    async def commit(self, image, stack="shop"):
        begun = await self.begin(image, stack)
        return await self.api.CommitUpload(pb.CommitUploadRequest(image_id=begun.image_id), None)

    async def push_part(self, image, count, caller=LOCAL_ADMIN):
        with acting_as(caller):
            request = pb.BeginUploadRequest(stack="shop", name="web", part=part_of(image, count))
            part_id = (await self.api.BeginUpload(request, None)).image_id
            await self.api.CommitUpload(pb.CommitUploadRequest(image_id=part_id), None)
        await settle()
        return part_id

    async def push(self, image, stack="shop"):
        return (await self.commit(image, stack)).status.image.id

    async def remove(self, ref, *, force=False, caller=LOCAL_ADMIN):
        with acting_as(caller):
            request = pb.RemoveSwarmImageRequest(request_id=f"r{self.store.revision}", ref=ref, force=force)
            await self.api.RemoveSwarmImage(request, None)

    async def report(self, node_id, digests):
        request = pb.BlobsByStack(stacks={"shop": pb.BlobDigests(digests=digests)})
        response = await self.directory.ReportBlobs(request, node_id)
        return {digest for blobs in response.stacks.values() for digest in blobs.digests}

    async def set_node(self, name, **fields):
        await self.change_node(name, **fields)
        await settle()

    def holders(self, image_id):
        return "".join(self.store.view().get(SWARM_IMAGES, image_id).holders)

    def image_ids(self):
        return {image.id for image in self.store.view().all(SWARM_IMAGES)}


@asynccontextmanager
async def image_swarm(names="abc", *, portless="", outdated=""):
    async with running_store() as store:
        swarm = ImageSwarm(store)
        await put(store, CLUSTERS, Cluster(id="cluster", feature_level=features.LEVEL))
        await swarm.add_nodes(*names)
        for node in list(store.view().all(NODES)):
            described = replace(node.description, hostname=node.id, platform=Platform(os="linux", arch="amd64"))
            described = replace(described, image_port=0 if node.id in portless else 29999)
            if node.id in outdated:
                described = replace(described, engine_version="0.6.0")
            await put(store, NODES, replace(node, description=described, data_addr="10.0.0.1"))
        async with run_control_loops(ImageReplicator(store, swarm.clock, swarm.hold)):
            yield swarm


def web(image_id):
    return in_stack(
        "shop",
        ServiceSpec(name="web", task=TaskSpec(runtime=Runtime.CONTAINER, container=ContainerSpec(image=image_id))),
    )


async def test_a_new_version_goes_to_the_holders_of_its_base_and_sends_only_its_own_layer():
    async with image_swarm("abcde") as swarm:
        assert swarm.holders(await swarm.push(built())) == "ab"
        assert swarm.holders(await swarm.push(built(), "blog")) == "cd"
        second = built(b"2")
        assert [one.blob.digest for one in (await swarm.begin(second)).missing] == [second.layers[1]]
        assert swarm.holders(await swarm.push(second)) == "ab"
        assert swarm.unverified == [second.layers[1]]
        assert not (await swarm.begin(second)).missing


async def test_parts_are_checked_and_copied_once_and_end_with_their_upload():
    async with image_swarm("abcde") as swarm:
        image = built()
        assert swarm.holders(await swarm.push_part(image, 1)) == "ab"
        assert (swarm.unverified, swarm.has_unpacked) == ([image.layers[0]], True)
        assert swarm.holders(await swarm.push_part(image, 2)) == "ab"
        assert swarm.unverified == [image.layers[1]]
        assert not (await swarm.begin(image)).missing
        image_id = await swarm.push(image)
        assert (swarm.unverified, swarm.holders(image_id), swarm.image_ids()) == ([], "ab", {image_id})


async def test_a_part_is_copied_before_its_check_ends_but_proves_nothing_unless_it_passes():
    async with image_swarm() as swarm:
        image = built()
        swarm.forged.add(image.layers[0])
        for _ in range(2):
            with pytest.raises(SwarmError, match="damaged"):
                await swarm.push_part(image, 1)
            await settle()
            assert list(map(swarm.holders, swarm.image_ids())) == ["ab"]
        with pytest.raises(SwarmError, match="damaged"):
            await swarm.push(image)


async def test_a_part_is_not_copied_before_its_node_has_all_bytes():
    async with image_swarm() as swarm:
        swarm.absent.add(built().layers[0])
        with pytest.raises(SwarmError, match="not received"):
            await swarm.push_part(built(), 1)
        await settle()
        assert list(map(swarm.holders, swarm.image_ids())) == [""]


async def test_the_part_of_an_interrupted_upload_cannot_be_deployed_and_yields_its_quota():
    async with image_swarm() as swarm:
        ann = deployer("shop", image_bytes=13_000)
        part_id = await swarm.push_part(built(), 2, ann)
        (listed,) = (await swarm.api.ListSwarmImages(pb.ListSwarmImagesRequest(), None)).images
        assert (listed.image.id, listed.image.pushed_at, list(listed.ready_holders)) == (part_id, 0.0, [])
        with pytest.raises(SwarmError, match="the swarm has no image"):
            check_image_exists(swarm.store.view(), part_id)
        with pytest.raises(SwarmError, match="exceeds the quota"):
            await swarm.push_part(ImageBuilder().raw_layer(BASE[::-1], "none").build(), 1, ann)
        other = await swarm.begin(ImageBuilder().raw_layer(BASE[::-1], "none").build(), "shop", ann)
        assert swarm.image_ids() == {other.image_id}


@pytest.mark.parametrize(
    ("change", "caller", "expected"),
    [
        ({}, deployer("shop"), True),
        ({"role": NodeRole.MANAGER}, deployer("shop"), False),
        ({"role": NodeRole.MANAGER}, LOCAL_ADMIN, True),
        ({"availability": Availability.DRAIN}, LOCAL_ADMIN, False),
    ],
)
async def test_a_node_unpacks_a_part_only_if_the_uploader_could_run_a_task_there(change, caller, expected):
    async with image_swarm("a") as swarm:
        node = swarm.store.view().get(NODES, "a")
        await put(swarm.store, NODES, replace(node, spec=replace(node.spec, **change)))
        await swarm.push_part(built(), 1, caller)
        assert swarm.has_unpacked is expected


async def test_an_outdated_node_gets_no_copy():
    async with image_swarm(outdated="a") as swarm:
        await swarm.push(ImageBuilder().raw_layer(BASE, "zstd").build())
        (image,) = swarm.store.view().all(SWARM_IMAGES)
        assert sorted(image.holders) == ["b", "c"]


async def test_a_known_layer_under_another_diff_id_is_verified_again():
    async with image_swarm() as swarm:
        await swarm.push(built())
        forged = ImageBuilder().raw_layer(BASE, "none", diff_id=f"sha256:{'0' * 64}").build()
        await swarm.push(forged)
        assert swarm.unverified == list(forged.layers)


async def test_copies_follow_drains_failures_and_removals():
    async with image_swarm() as swarm:
        image_id = await swarm.push(built())
        await swarm.set_node("a", availability=Availability.DRAIN)
        assert swarm.holders(image_id) == "bc"
        await swarm.set_node("b", state=NodeState.DOWN)
        assert swarm.holders(image_id) == "bca"
        await swarm.remove_node("b")
        await settle()
        assert swarm.holders(image_id) == "ca"


@pytest.mark.parametrize("seed", range(5))
async def test_random_drains_and_failures_end_with_two_copies_and_never_drop_the_last(seed):
    rng = random.Random(seed)
    async with image_swarm("abcde") as swarm:
        image_ids = [await swarm.push(built(top)) for top in (b"1", b"2")]
        for _ in range(25):
            state, availability = rng.choice((NodeState.READY, NodeState.DOWN)), rng.choice(list(Availability))
            await swarm.set_node(rng.choice("abcde"), state=state, availability=availability)
            up = {node.id for node in swarm.store.view().all(NODES) if node.state is NodeState.READY}
            for holders in map(swarm.holders, image_ids):
                assert len(holders) >= 2
                assert len(up.intersection(holders)) >= min(2, len(up)) or up.isdisjoint(holders)
        for name in "abcde":
            await swarm.set_node(name, state=NodeState.READY, availability=Availability.ACTIVE)
        assert [len(swarm.holders(image_id)) for image_id in image_ids] == [2, 2]


async def test_full_nodes_are_skipped_and_tried_again_later():
    async with image_swarm() as swarm:
        swarm.full = set("abc")
        with pytest.raises(SwarmError, match="node a: the disk is full; node b"):
            await swarm.begin(built())
        assert not swarm.image_ids()
        swarm.full = set("ab")
        response = await swarm.commit(built())
        assert "a copy failed: node a: the disk is full" in response.warnings[0]
        swarm.full = {"a"}
        await swarm.clock.advance(RETRY_DELAY_S + POLL_INTERVAL_S)
        assert swarm.holders(response.status.image.id) == "cb"


async def test_a_swarm_of_one_node_keeps_one_copy_without_complaint():
    async with image_swarm("a") as swarm:
        response = await swarm.commit(built())
        await swarm.create_service(web(response.status.image.id))
        assert not response.warnings and not list(image_issues(Observations(swarm.store.view(), 0.0)))


@pytest.mark.parametrize(
    ("options", "image", "message"),
    [
        ({"portless": "abc"}, built(), "no node can hold"),
        ({"outdated": "abc"}, built(), "has a supported release"),
        ({}, built(platform="linux/arm64"), "is built for linux/arm64, but the nodes are linux/amd64"),
        ({}, built(platform="linux/"), "names no architecture"),
        ({}, index(index(built())), "a nested image index"),
        ({}, built(rootfs={"diff_ids": []}), "its configuration has 0 layers"),
    ],
)
async def test_an_image_that_cannot_be_used_is_refused_with_the_cause(options, image, message):
    async with image_swarm(**options) as swarm:
        with pytest.raises(SwarmError, match=message):
            await swarm.begin(image)
        assert not swarm.image_ids()


async def test_only_images_that_no_version_needs_expire():
    async with image_swarm() as swarm:
        earlier, current, _ = [await swarm.push(built(top)) for top in (b"1", b"2", b"3")]
        await swarm.begin(built(b"4"))
        service_id = await swarm.create_service(web(earlier))
        await swarm.update_service(service_id, web(current))
        await swarm.clock.advance(POLL_INTERVAL_S)
        assert len(swarm.image_ids()) == 4
        swarm.clock.shift_wall_clock(plan.NEW_IMAGE_GRACE_S)
        await swarm.clock.advance(POLL_INTERVAL_S)
        assert len(swarm.image_ids()) == 4, "a jump of the clock alone deletes nothing"
        await swarm.clock.advance(plan.UNUSED_GRACE_S + POLL_INTERVAL_S)
        assert swarm.image_ids() == {earlier, current}
        await swarm.remove_service(service_id)
        await swarm.clock.advance(POLL_INTERVAL_S)
        assert swarm.image_ids() == {earlier, current}
        await swarm.clock.advance(plan.UNUSED_GRACE_S + POLL_INTERVAL_S)
        assert not swarm.image_ids()


async def test_an_image_in_use_cannot_be_removed():
    async with image_swarm() as swarm:
        earlier, current = [await swarm.push(built(top)) for top in (b"1", b"2")]
        await swarm.update_service(await swarm.create_service(web(earlier)), web(current))
        with pytest.raises(SwarmError, match="is used by service shop_web"):
            await swarm.remove(current, force=True)
        with pytest.raises(SwarmError, match="is needed to roll back service shop_web"):
            await swarm.remove(earlier)
        await swarm.remove(earlier, force=True)
        assert swarm.image_ids() == {current}


async def test_lost_holders_are_reported_and_the_last_one_is_not_removed():
    async with image_swarm("ab") as swarm:
        await swarm.create_service(web(await swarm.push(built())))
        await swarm.set_node("a", state=NodeState.DOWN)
        (issue,) = image_issues(Observations(swarm.store.view(), 0.0))
        assert (issue.severity, issue.summary) == ("warning", "service shop_web has only one copy of its image")
        await swarm.set_node("b", state=NodeState.DOWN)
        (issue,) = image_issues(Observations(swarm.store.view(), 0.0))
        assert issue.severity == "critical" and "its holder a is down; its holder b is down" in issue.cause
        with pytest.raises(SwarmError, match="node b may have the last copy of the image"):
            await NodesApi(swarm.store, swarm.clock, lambda node, view: None).remove("b", "r1", force=False)


async def test_reports_reveal_a_lost_copy_and_a_found_one():
    async with image_swarm("ab") as swarm:
        image = built()
        image_id = await swarm.push(image)
        assert await swarm.report("b", image.blobs) == set(image.blobs)
        swarm.full = {"b"}
        await swarm.report("b", image.layers)
        await settle()
        assert swarm.holders(image_id) == "a"
        assert await swarm.report("b", image.blobs) == set()  # its word is not taken while a holder is up
        await swarm.set_node("a", state=NodeState.DOWN)
        assert await swarm.report("b", image.blobs) == set(image.blobs)


async def test_a_node_can_fetch_only_the_images_of_its_tasks():
    async with image_swarm() as swarm:
        image, other = built(), built(b"2")
        image_id, other_id = await swarm.push(image), await swarm.push(other)
        service_id = await swarm.create_service(web(image_id))

        async def may_read(wanted_id, digest):
            request = pb.AuthorizeReadRequest(image_id=wanted_id, reader_node_id="c", digest=digest)
            (result,) = await asyncio.gather(swarm.directory.AuthorizeRead(request, "a"), return_exceptions=True)
            return not isinstance(result, SwarmError)

        assert not await may_read(image_id, image.digest)
        task = Task(id="t", service_id=service_id, spec_version=1, slot=1, node_id="c", state=TaskState.ASSIGNED)
        await put(swarm.store, TASKS, task)
        assert await may_read(image_id, image.layers[1])
        assert not await may_read(image_id, other.layers[1]) and not await may_read(other_id, other.layers[1])
        await swarm.set_node("a", state=NodeState.DOWN)
        location = await swarm.directory.LocateImage(pb.LocateImageRequest(image_id=image_id), "c")
        assert [source.name for source in location.sources] == ["b"]


async def test_a_deployer_uploads_only_for_its_stacks_and_within_its_quota():
    async with image_swarm() as swarm:
        ann = deployer("shop", image_bytes=13_000)
        with pytest.raises(SwarmError, match="needs the deployer role on stack blog"):
            await swarm.begin(built(), "blog", ann)
        foreign = await swarm.begin(built(), "blog")
        own = await swarm.begin(built(), "shop", ann)
        assert len(own.missing) == 2
        with pytest.raises(SwarmError, match="exceeds the quota images="):
            await swarm.begin(built(b"2"), "shop", ann)  # the unfinished upload counts
        with pytest.raises(SwarmError, match="has no image"):
            await swarm.remove(foreign.image_id, caller=ann)

        def write(upload, node_id, digest):
            chunk = pb.BlobChunk(image_id=upload.image_id, stack="blog", blob={"digest": digest, "size_bytes": 2**40})
            with acting_as(ann):
                return pb.BlobChunk.FromString(
                    authorize_blob_write(swarm.store.view(), chunk.SerializeToString(), node_id)
                )

        layer = built().layers[0]
        relayed = write(own, own.node_id, layer)
        assert (relayed.stack, relayed.blob.size_bytes) == ("shop", len(BASE))
        for refused in (
            (foreign, foreign.node_id, layer),
            (own, "c", layer),
            (own, own.node_id, built(b"2").layers[1]),
        ):
            with pytest.raises(SwarmError, match="none of your uploads"):
                write(*refused)


async def test_a_deployers_service_can_use_only_the_uploaded_images_of_its_stack():
    async with access_api() as api:
        ids = {stack: f"swarmpy.internal/{stack}/web@sha256:{'0' * 64}" for stack in ("shop", "blog", "shop/x")}
        for stack in ("shop", "blog"):
            await put(api.store, SWARM_IMAGES, SwarmImage(id=ids[stack], stack=stack, pushed_at=1.0))
        ann = await api.user(grant("deployer", "shop"), grant("viewer", "blog"))
        for foreign in (ids["blog"], ids["shop/x"], ids["blog"].replace("swarmpy.internal", "SWARMPY.internal:443")):
            with pytest.raises(SwarmError, match="a swarm image of another stack"):
                await ann.services.create(web(foreign))
        with pytest.raises(SwarmError, match="the swarm has no image"):
            await ann.services.create(web(ids["shop"].replace("0", "1")))
        with pytest.raises(SwarmError, match="named by its digest"):
            await ann.services.create(web("swarmpy.internal/shop/web"))
        await ann.services.create(web(ids["shop"]))
