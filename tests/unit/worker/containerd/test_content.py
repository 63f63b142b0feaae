"""The check of a blob while it is read."""

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.manifests import digest_of
from swarmpy.worker.containerd.content import ContentStoreClient


class StoredBlob(ContentStoreClient):
    def __init__(self):
        pass

    async def read(self, digest):
        yield b"one"
        yield b"two"


async def test_a_verified_read_fails_for_a_damaged_blob():
    assert [chunk async for chunk in StoredBlob().read_verified(digest_of(b"onetwo"))] == [b"one", b"two"]
    with pytest.raises(SwarmError, match="damaged on this node's disk") as caught:
        _ = [chunk async for chunk in StoredBlob().read_verified(digest_of(b"onetwO"))]
    assert caught.value.code is Code.CORRUPT
