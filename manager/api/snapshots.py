"""Online backup: saves the whole cluster state as one portable snapshot file."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Final

from swarmpy import __version__
from swarmpy.backup.snapshot.format import SnapshotEncoder, SnapshotHeader
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.view import find_cluster

CHUNK_BYTES: Final = 1024 * 1024


async def save_snapshot(store: ApiStore, term: int, now_s: float) -> AsyncGenerator[bytes, None]:
    """Yield a snapshot file of the current state, in chunks of at most `CHUNK_BYTES`.

    Yields to the event loop after about every millisecond of encoding.

    Args:
        term: the manager's current Raft term.
        now_s: wall-clock seconds.

    Raises:
        SwarmError: UNAVAILABLE, there is no state yet.
    """
    cluster = find_cluster(store.view())
    if cluster is None:
        raise SwarmError(Code.UNAVAILABLE, "the cluster is being created: try again in a moment")
    snapshot, encoder = store.snapshot(), SnapshotEncoder()
    header = SnapshotHeader(
        cluster=cluster,
        revision=snapshot.revision,
        index=snapshot.index,
        term=term,
        created_at=now_s,
        objects=snapshot.counts,
        release=__version__,
    )
    yield encoder.encode_header(header)
    for chunk in snapshot:
        data = encoder.encode_chunk(chunk)
        for start in range(0, len(data), CHUNK_BYTES):
            yield data[start : start + CHUNK_BYTES]
        await asyncio.sleep(0)
    yield encoder.encode_trailer()
