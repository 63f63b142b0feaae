"""The order in which a shipment packs, sends and commits layers, and the compression that it chooses."""

import asyncio
import io
import json

import pytest
from msgspec.structs import replace

from swarmpy.deploy.packing.copied_secrets import SecretGuard
from swarmpy.deploy.packing.images import PackedImage, parse_config
from swarmpy.deploy.packing.layers import PackedLayer, pack_layer
from swarmpy.deploy.packing.parts import MIN_PART_BYTES, send_parts, split_parts
from swarmpy.deploy.packing.shipment import Shipment
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage, SwarmImageStatus
from swarmpy.registry.manifests import OCI_LAYER_GZIP, OCI_LAYER_ZSTD
from tests.support.clock import settle
from tests.support.images import Entry, tar_bytes


def blob(name, size_bytes=MIN_PART_BYTES, content=""):
    return ImageBlob(name, size_bytes, diff_id=name, content_digest=content or name)


class FakeUpload:
    """Records its calls. Commits wait for `may_commit`, and the part `failing` is refused."""

    def __init__(self, failing=""):
        self.calls, self.failing, self.may_commit = [], failing, asyncio.Event()

    def add_file(self, digest, path):
        pass

    async def write_part(self, name, layers):
        part_id = "".join(layer.digest for layer in layers)
        if part_id == self.failing:
            raise SwarmError(Code.UNAVAILABLE, "the node is down")
        self.calls.append(f"write {part_id}")
        return part_id

    async def commit_part(self, part_id):
        await self.may_commit.wait()
        self.calls.append(f"commit {part_id}")


def test_a_part_ends_where_enough_new_bytes_have_gathered():
    layers = [blob("a"), blob("b", MIN_PART_BYTES - 1), blob("c", 1), blob("d"), blob("e", 1)]
    assert [len(part) for part in split_parts(layers, {"a": layers[0]})] == [3, 4]


async def test_a_layer_is_sent_while_the_next_is_packed_and_the_last_is_checked():
    upload = FakeUpload()
    async with send_parts(upload, "web", {}) as on_packed:
        for name, calls in (("a", ["write a"]), ("c", ["write a"]), ("b", ["write a", "write ab", "write abc"])):
            on_packed(PackedLayer(blob(name), None), "abc")
            await settle()
            assert upload.calls == calls
        upload.may_commit.set()
    assert upload.calls[3:] == ["commit a", "commit ab", "commit abc"]


async def test_a_rebuilt_layer_with_known_content_is_not_sent():
    upload = FakeUpload()
    upload.may_commit.set()
    async with send_parts(upload, "web", {"k": blob("k")}, reuse=True) as on_packed:
        on_packed(PackedLayer(blob("a", content="k"), None), "ab")
        on_packed(PackedLayer(blob("b"), None), "ab")
    assert upload.calls == ["write kb", "commit kb"]


async def test_a_failed_part_leaves_the_rest_to_the_whole_upload():
    upload = FakeUpload(failing="a")
    async with send_parts(upload, "web", {}) as on_packed:
        for name in "ab":
            on_packed(PackedLayer(blob(name), None), "ab")
            await settle()
    assert upload.calls == []


async def test_a_layer_with_a_secret_is_refused_before_it_is_sent(tmp_path):
    secret, upload = Entry("www/pw.txt", b"hunter2"), FakeUpload()
    packed = pack_layer(io.BytesIO(tar_bytes([secret])), tmp_path)
    layer = PackedLayer(replace(packed.blob, size_bytes=MIN_PART_BYTES), packed.path)
    upload.may_commit.set()

    async def read(packing):
        packing.on_packed(layer, [layer.blob.diff_id])
        return PackedImage((), {layer.blob.diff_id: layer})

    with pytest.raises(SwarmError, match=r"as /www/pw.txt, .* add the line `\*\*/pw.txt` to .dockerignore"):
        await Shipment(upload, []).pack("web", read, check=SecretGuard({tmp_path / "pw.txt": b"hunter2"}).check)
    assert upload.calls == []
    await Shipment(upload, []).pack("web", read, check=SecretGuard({tmp_path / "pw.txt": b"another"}).check)
    assert len(upload.calls) == 2


async def test_a_failure_to_pack_ends_the_parts():
    with pytest.raises(SwarmError, match="corrupt"):
        async with send_parts(FakeUpload(), "web", {}) as on_packed:
            on_packed(PackedLayer(blob("a"), None), "ab")
            await settle()
            raise SwarmError(Code.CORRUPT, "corrupt")


async def test_an_image_keeps_a_stored_gzipped_layer_and_a_lost_image_gets_its_digest_back(tmp_path):
    async def ship(names, stored):
        shipment = Shipment(FakeUpload(), stored)

        async def read(packing):
            layers = [pack_layer(io.BytesIO(tar_bytes([Entry(name)])), tmp_path, packing) for name in names]
            config = {"architecture": "amd64", "rootfs": {"diff_ids": [layer.blob.diff_id for layer in layers]}}
            new = {layer.blob.diff_id: layer for layer in layers if layer.blob.diff_id not in shipment.known}
            return PackedImage((parse_config(json.dumps(config).encode()),), new)

        image = await shipment.pack("web", read)
        blobs = (*shipment.known.values(), *(layer.blob for layer in image.layers.values()))
        return SwarmImage(shipment.documents(image).digest, blobs=blobs, pushed_at=1.0)

    base = await ship("a", [])
    assert await ship("a", [SwarmImageStatus(base)]) == base
    gzipped = replace(base.blobs[0], media_type=OCI_LAYER_GZIP, digest="sha256:" + "1" * 64)
    image = await ship("ab", [SwarmImageStatus(replace(base, blobs=(gzipped,)), ready_holders=("n",))])
    assert image.layers[0] == gzipped and image.layers[1].media_type == OCI_LAYER_ZSTD
