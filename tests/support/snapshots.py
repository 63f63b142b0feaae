"""Snapshot files for tests."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from swarmpy.backup.snapshot.format import SnapshotEncoder, SnapshotHeader
from swarmpy.model.cluster.cluster import Cluster, RootCA

CLUSTER: Final = Cluster(
    id="cluster100000000000000000", root_ca=RootCA(cert_pem="cert", key_pem="the key"), feature_level=2
)
HEADER: Final = SnapshotHeader(
    cluster=CLUSTER,
    revision=7,
    index=9,
    term=2,
    created_at=1_700_000_000.0,
    objects={"clusters": 1, "nodes": 3, "service_versions": 0},
    release="0.1.0",
)


def encode(chunks: Iterable[bytes] = (b"one", b"", b"three"), header: SnapshotHeader = HEADER) -> bytes:
    """Return the bytes of a snapshot file with these chunks."""
    encoder = SnapshotEncoder()
    return b"".join(
        [encoder.encode_header(header), *(encoder.encode_chunk(chunk) for chunk in chunks), encoder.encode_trailer()]
    )


def write(path: Path, chunks: Iterable[bytes] = (b"one", b"", b"three"), header: SnapshotHeader = HEADER) -> Path:
    """Write a snapshot file, and return its path."""
    path.write_bytes(encode(chunks, header))
    return path
