"""The registry that receives layers from `docker push`."""

from __future__ import annotations

import asyncio
import gc
import gzip
import io

import aiohttp
import pytest

from swarmpy.deploy.packing.layers import pack_layer, receive_layer
from swarmpy.deploy.packing.push_receiver import receive_pushes
from swarmpy.errors import SwarmError
from tests.support.images import Entry, digest_of, tar_bytes

LAYER = gzip.compress(tar_bytes([Entry("a", b"text" * 100_000)]))


async def push(receiver, *parts):
    """Upload a blob, whose last part goes with the request that ends the upload. Return its digest."""
    digest = digest_of(b"".join(parts))
    async with aiohttp.ClientSession(f"http://{receiver.reference.partition('/')[0]}", raise_for_status=True) as client:
        location = (await client.post(f"/v2/{receiver.repository}/blobs/uploads/")).headers["Location"]
        for part in parts[:-1]:
            await client.patch(location, data=part)
        await client.put(location, data=parts[-1], params={"digest": digest})
    return digest


@pytest.mark.parametrize(
    "parts",
    [(LAYER,), (LAYER, b""), (LAYER[:100], LAYER[100:]), (LAYER, gzip.compress(bytes(512))), (gzip.decompress(LAYER),)],
    ids=["put", "patch", "split", "appended", "plain"],
)
async def test_a_layer_has_the_same_digests_however_it_arrives(tmp_path, parts):
    async with receive_pushes(tmp_path) as receiver:
        layer = await receiver.layer(await push(receiver, *parts))
    expected = pack_layer(io.BytesIO(b"".join(parts)), tmp_path)
    assert (layer.blob, layer.path.read_bytes()) == (expected.blob, expected.path.read_bytes())


@pytest.mark.parametrize("size_bytes", [0, 100, 400_000, 3_000_000])
async def test_an_upload_logs_nothing(tmp_path, caplog, size_bytes):
    gc.collect()  # a failed future of an earlier test logs when it is collected
    caplog.clear()
    async with receive_pushes(tmp_path) as receiver:
        await push(receiver, gzip.compress(tar_bytes([Entry("a", bytes(size_bytes))])))
    assert caplog.messages == []


def test_a_whole_layer_needs_no_second_pass(tmp_path):
    received = receive_layer(io.BytesIO(LAYER), tmp_path / "a")
    assert received.blob == pack_layer(io.BytesIO(LAYER), tmp_path).blob


@pytest.mark.parametrize("data", [LAYER[:-10], b"{}" * 1000, b"{}"], ids=["truncated", "config", "short"])
async def test_other_blobs_are_stored_but_are_not_layers(tmp_path, data):
    async with receive_pushes(tmp_path) as receiver:
        digest = await push(receiver, data)
        assert receiver.files[digest].read_bytes() == data
        with pytest.raises(SwarmError, match="a layer of the image is corrupt"):
            await receiver.layer(digest)


async def test_a_broken_upload_ends_its_thread(tmp_path):
    async with receive_pushes(tmp_path) as receiver:
        host, port = receiver.reference.partition("/")[0].split(":")
        reader, writer = await asyncio.open_connection(host, port)
        head = f"PATCH /v2/{receiver.repository}/blobs/uploads/0 HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n"
        writer.write(f"{head}Content-Length: {len(LAYER)}\r\n\r\n".encode())
        await reader.readline()
        writer.write(LAYER[:100])
        writer.close()
        await writer.wait_closed()
    async with asyncio.timeout(30):
        await asyncio.get_running_loop().shutdown_default_executor()
    assert not receiver.files


async def test_a_layer_that_cannot_be_stored_ends_the_push(tmp_path):
    async with receive_pushes(tmp_path / "missing") as receiver:
        with pytest.raises(aiohttp.ClientError):
            await push(receiver, LAYER)
        with pytest.raises(FileNotFoundError):
            await receiver.raise_write_error()
