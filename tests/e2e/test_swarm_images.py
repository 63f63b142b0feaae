"""Swarm images on real nodes: uploads, fetches between nodes, and the loss of holders."""

from __future__ import annotations

import gzip
import json
import os
import re
import tarfile

import pytest
from msgspec.structs import replace

from swarmpy.deploy.packing.parts import MIN_PART_BYTES
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.service_spec import Placement
from swarmpy.model.spec.swarm_image import ImageBlob
from swarmpy.model.states import Availability
from swarmpy.registry.manifests import OCI_LAYER, OCI_LAYER_ZSTD
from tests.support.images import (
    Entry,
    ImageBuilder,
    busybox_entries,
    busybox_image,
    digest_of,
    tar_bytes,
    write_layout_tar,
)
from tests.support.overlay_swarm import OverlaySwarm, service
from tests.support.swarm_images import upload
from tests.support.users import in_stack

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft")]


def web(image_id, node):
    spec = in_stack("shop", service("web"))
    container = replace(spec.task.container, image=image_id)
    placement = Placement(constraints=(f"node.hostname=={node.name}",))
    return replace(spec, task=replace(spec.task, container=container, placement=placement))


def version(text):
    return busybox_image(files=[Entry("version", text)])


def blob_file(node, digest):
    return node.state_dir / "containerd/root/io.containerd.content.v1.content/blobs/sha256" / digest[7:]


async def refusal(call):
    with pytest.raises(SwarmError) as caught:
        await call
    return caught.value


async def check_that_an_upload_resumes(client):
    image = version(os.urandom(12 << 20))

    def cut(blob, done_bytes):
        if done_bytes > 11 << 20:
            raise SwarmError(Code.INVALID_ARGUMENT, "cut")

    assert (await refusal(upload(client, "shop", image, name="big", on_progress=cut))).message == "cut"
    resumed = await upload(client, "shop", image, name="big")
    assert resumed.sent_layers == 1 and resumed.sent_bytes < 12 << 20
    await client.swarm_images.remove(resumed.status.image.id)


async def check_that_a_digest_gives_no_access(client, image):
    """The nodes have these layers for the stack `shop`."""
    assert (await refusal(upload(client, "blog", image, layers={}))).code is Code.NOT_FOUND
    zeros = {digest: bytes(len(image.blobs[digest])) for digest in image.layers}
    assert (await refusal(upload(client, "blog", image, layers=zeros))).code is Code.CORRUPT
    chain_text = " ".join(image.diff_ids).encode()
    for data, diff_id in ((bytes(1024), image.diff_ids[0]), (chain_text, digest_of(chain_text))):
        forged = ImageBuilder().raw_layer(data, diff_id=diff_id).build()
        assert "is not the archive" in (await refusal(upload(client, "blog", forged))).message
    assert await client.swarm_images.available("blog") == []
    assert (await upload(client, "blog", image)).sent_layers == 2


async def upload_and_drain_a_holder(swarm):
    """Return the upload, which the two workers then hold."""
    client, images = swarm.client, swarm.client.swarm_images
    await swarm.set_availability(swarm.workers[1].name, Availability.DRAIN)
    first = await upload(client, "shop", version(b"1"))
    assert (first.sent_layers, len(first.status.ready_holders), first.warnings) == (2, 2, ())
    assert swarm.manager.name in first.status.holders
    await swarm.set_availability(swarm.workers[1].name, Availability.ACTIVE)
    await client.drain(swarm.manager.name)
    (moved,) = await images.list()
    assert {node.name for node in swarm.workers} <= set(moved.holders)

    async def has_two_holders():
        return len((await images.list())[0].holders) == 2

    await swarm.until(has_two_holders, what="the drained node has given up its copy")
    await swarm.set_availability(swarm.manager.name, Availability.ACTIVE)
    return first


async def test_an_image_is_uploaded_once_and_survives_prunes_and_its_holders():
    async with OverlaySwarm(3, empty=True) as swarm:
        client, images = swarm.client, swarm.client.swarm_images
        first = await upload_and_drain_a_holder(swarm)
        second = await upload(client, "shop", version(b"2"))
        assert second.sent_layers == 1 and second.sent_bytes < 1000
        await check_that_an_upload_resumes(client)
        await check_that_a_digest_gives_no_access(client, version(b"1"))

        for node in swarm.workers:
            await node.cli("image", "prune", "--all", "--force")
        image_id = second.status.image.id
        outsider = await swarm.manager.cli("image", "pull", image_id, check=False)
        assert "only the images of its own service tasks" in outsider.err
        for node in swarm.workers:
            layer = blob_file(node, second.status.image.layers[1].digest)
            layer.write_bytes(bytes(layer.stat().st_size))
        await client.services.create(web(image_id, swarm.manager))

        async def is_reported_as_lost():
            return second.status.image.digest not in {image.digest for image in await images.available("shop")}

        await swarm.until(is_reported_as_lost, what="the holders have found their copies damaged")
        assert (await upload(client, "shop", version(b"2"))).sent_layers == 1
        (task,) = await swarm.running("shop_web", 1)
        assert swarm.run_in(task, "cat", "/version").stdout == "2"

        lost, other = swarm.workers
        await lost.cli("swarm", "leave")

        async def has_new_holders():
            return all(set(one.ready_holders) == {other.name, swarm.manager.name} for one in await images.list("shop"))

        await swarm.until(has_new_holders, what="the lost copies are replaced")
        listed = (await swarm.manager.cli("image", "ls", "--swarm", "shop")).out
        assert re.search(rf"shop/web +{second.status.image.digest[7:19]} .* node., node. +shop_web", listed)
        in_use = await swarm.manager.cli("image", "rm", "--swarm", image_id, check=False)
        assert "is used by service shop_web" in in_use.err
        await swarm.manager.cli("image", "rm", "--swarm", f"shop/web@{first.status.image.digest[7:19]}")

        assert blob_file(lost, first.status.image.digest).exists()
        await lost.cli("image", "prune", "--all", "--force")
        assert not blob_file(lost, first.status.image.digest).exists()


async def check_that_a_forged_part_is_refused(client, image, tmp_path):
    """The node has the snapshot of the image's first layer, and none of `unknown`."""
    data = tar_bytes([Entry("forged")])
    (path := tmp_path / "forged").write_bytes(data)
    for diff_id in (image.diff_ids[0], digest_of(b"unknown")):
        forged = client.swarm_images.start_upload("blog")
        forged.add_file(digest_of(data), path)
        part_id = await forged.write_part("web", [ImageBlob(digest_of(data), len(data), OCI_LAYER, diff_id)])
        assert "is not the archive" in (await refusal(forged.commit_part(part_id))).message


async def test_a_large_image_is_unpacked_while_it_arrives_and_saved_with_gzip(tmp_path):
    builder = ImageBuilder().layer([*busybox_entries(), Entry("base", os.urandom(MIN_PART_BYTES))], "none")
    builder.layer([Entry("large", os.urandom(MIN_PART_BYTES))]).layer([Entry("version", b"1")])
    image = builder.build({"Env": ["PATH=/bin"]})
    write_layout_tar(tmp_path / "web.tar", {"web:1": image})
    async with OverlaySwarm(1, empty=True) as swarm:
        client, node = swarm.client, swarm.manager
        pushed = await node.cli("image", "push", "--swarm", "--stack=shop", str(tmp_path / "web.tar"))
        assert "Uploaded web: 3 of 3 layers" in pushed.out
        (status,) = await client.swarm_images.list()
        assert {layer.media_type for layer in status.image.layers} == {OCI_LAYER_ZSTD}
        snapshots = node.state_dir.glob("containerd/root/io.containerd.snapshotter.*/snapshots/*")
        assert any((directory / "large").exists() or (directory / "fs/large").exists() for directory in snapshots)
        await check_that_a_forged_part_is_refused(client, image, tmp_path)

        await client.services.create(web(status.image.id, node))
        (task,) = await swarm.running("shop_web", 1)
        assert swarm.run_in(task, "cat", "/version").stdout == "1"
        await node.cli("image", "save", "--output", str(tmp_path / "saved.tar"), status.image.id)
    with tarfile.open(tmp_path / "saved.tar") as saved:
        (entry,) = json.load(saved.extractfile("manifest.json"))
        layers = [gzip.decompress(saved.extractfile(name).read()) for name in entry["Layers"]]
    assert list(map(digest_of, layers)) == list(image.diff_ids)
