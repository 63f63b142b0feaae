"""Tests of renewal requests against managers with different certificates and clocks."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc.aio
import msgspec
import pytest

from swarmpy.api.v1 import node_pb2_grpc
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.cluster_keys import ClusterKeysApi
from swarmpy.manager.ca.authority import CertificateAuthority
from swarmpy.manager.ca.rotations import KeyRotationReconciler
from swarmpy.manager.ca.servicer import CAServicer
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import NodeSecurity
from swarmpy.rpc.dial import SERVER
from swarmpy.rpc.server import AuthAndErrorInterceptor
from swarmpy.rpc.tls import live_server_credentials
from swarmpy.security.identity import Identity
from swarmpy.security.x509 import validity
from swarmpy.worker.membership.new_cluster import NewClusterState
from swarmpy.worker.membership.renewal import request_renewal
from tests.support.clock import FakeClock
from tests.support.cluster import run_control_loops
from tests.support.new_cluster import new_cluster_state
from tests.support.store import running_store

NOBODY = "127.0.0.1:1"
DAY_S = 86400.0


@asynccontextmanager
async def cluster(founding: NewClusterState) -> AsyncIterator[Store]:
    def sow(tx: Transaction) -> None:
        tx.create(CLUSTERS, founding.seed.cluster)
        tx.create(NODES, founding.seed.node)

    async with running_store() as store:
        await store.update(sow)
        yield store


@asynccontextmanager
async def manager(
    store: Store, identity: Identity, *, ahead_s: float = 0.0, socket: Path | None = None
) -> AsyncIterator[str]:
    """Renew certificates by a clock that is ahead, over TLS or on a local socket; yield the address."""

    async def current() -> None: ...

    authority = CertificateAuthority(store, FakeClock(time.time() + ahead_s), os.urandom)
    server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),), options=SERVER)
    servicer = CAServicer(authority, lambda _: identity.name, current)
    node_pb2_grpc.add_CAServicer_to_server(servicer, server)
    if socket is None:
        address = f"127.0.0.1:{server.add_secure_port('127.0.0.1:0', live_server_credentials(lambda: identity))}"
    else:
        address = f"unix:{socket}"
        server.add_insecure_port(address)
    await server.start()
    try:
        yield address
    finally:
        await server.stop(None)


def knowing(identity: Identity, *managers: str) -> Identity:
    return msgspec.structs.replace(identity, managers=managers)


async def test_certificate_that_is_not_currently_valid_is_rejected() -> None:
    founding, now = new_cluster_state(), FakeClock(time.time())
    identity = founding.identity
    async with cluster(founding) as store, manager(store, identity, ahead_s=-100 * DAY_S) as slow:
        async with manager(store, identity) as right:
            renewed = await request_renewal(knowing(identity, slow, right), now)
        assert renewed.is_valid_at(now.now())
        assert (renewed.issued_at, renewed.expires_at) == validity(renewed.cert_pem)
        assert renewed.key_pem != identity.key_pem
        with pytest.raises(SwarmError) as caught:
            await request_renewal(knowing(identity, slow), now)
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert caught.value.message == (
        f"the certificate issued by {slow} is not valid at the current local time; check the clocks of both machines"
    )


async def test_expired_certificate_is_renewed_by_the_local_manager(tmp_path: Path) -> None:
    now = FakeClock(time.time())
    founding = new_cluster_state(FakeClock(now.now() - 100 * DAY_S))
    identity, socket = founding.identity, tmp_path / "control.sock"
    async with cluster(founding) as store, manager(store, identity) as other:
        with pytest.raises(SwarmError) as caught:
            await request_renewal(knowing(identity, other), now)
        assert caught.value.code is Code.UNAVAILABLE
        async with manager(store, identity, socket=socket):
            renewed = await request_renewal(knowing(identity, other), now, socket)
    assert (renewed.node_id, renewed.is_valid_at(now.now())) == (identity.node_id, True)


async def test_valid_certificate_is_not_renewed_by_the_local_manager(tmp_path: Path) -> None:
    """The manager goes by what it has stored there: it may have been let go, and would never hear of it."""
    founding, socket = new_cluster_state(), tmp_path / "control.sock"
    async with cluster(founding) as store, manager(store, founding.identity, socket=socket):
        with pytest.raises(SwarmError) as caught:
            await request_renewal(knowing(founding.identity, NOBODY), FakeClock(time.time()), socket)
    assert caught.value.code is Code.UNAVAILABLE


async def test_node_offline_during_root_rotation_can_renew() -> None:
    founding, now = new_cluster_state(), FakeClock(time.time())
    away, parts = founding.identity, (now, os.urandom)
    async with cluster(founding) as store:
        digest = await ClusterKeysApi(store, *parts).rotate_root("", "", 0.0, "r")
        async with manager(store, away) as address:
            ahead = await request_renewal(knowing(away, address), now)
        assert (ahead.issuer, ahead.trusted_root_digest) == (digest, away.trusted_root_digest)
        async with manager(store, ahead) as address:
            back = await request_renewal(knowing(away, address), now)
        assert (back.issuer, back.trusted_root_digest) == (digest, away.trusted_root_digest)

        has = NodeSecurity(issuer=digest, trusted=away.trusted_root_digest, expires_at=back.expires_at)
        node = msgspec.structs.replace(founding.seed.node, security=has)
        async with run_control_loops(KeyRotationReconciler(store, *parts)):
            (row,) = store.view().all(NODES)
            await store.update(lambda tx: tx.update(NODES, msgspec.structs.replace(node, version=row.version)))
            await now.advance(1.0)
        # One that trusts the new root alone, and one that has not heard of it yet.
        async with manager(store, ahead) as address:
            last = await request_renewal(knowing(back, address), now)
        assert (last.issuer, last.trusted_root_digest) == (digest, digest)
        async with manager(store, last) as address:
            assert (await request_renewal(knowing(ahead, address), now)).trusted_root_digest == digest
        async with manager(store, last) as address:
            with pytest.raises(SwarmError):
                await request_renewal(knowing(away, address), now)
