"""Join tokens with a lifetime or a number of uses."""

import asyncio
import os

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.cluster import ClusterSettingsApi
from swarmpy.manager.ca import join_tokens
from swarmpy.manager.ca.authority import CertificateAuthority
from swarmpy.manager.store.tables import CLUSTERS, JOIN_TOKENS, NODES
from swarmpy.model.states import Availability, NodeRole
from swarmpy.security.tokens import new_token
from swarmpy.security.x509 import new_csr_pem, new_key_pem
from swarmpy.util.digest import hex_digest
from tests.support.clock import FakeClock
from tests.support.new_cluster import new_cluster_state
from tests.support.store import running_store

CSR = new_csr_pem(new_key_pem())


class Cluster:
    def __init__(self, store):
        self.store, self.clock = store, FakeClock()
        self.api = ClusterSettingsApi(store, self.clock, os.urandom)
        self.authority = CertificateAuthority(store, self.clock, os.urandom)

    async def token(self, role=NodeRole.WORKER, *, ttl_s=0.0, uses=0):
        token = new_token(self.api.get().root_ca.digest, os.urandom)
        await self.api.add_join_token(hex_digest(token), role, ttl_s=ttl_s, uses=uses, request_id=os.urandom(8).hex())
        return token

    async def join(self, token, request_id):
        issued = await self.authority.admit(
            token, CSR, hostname=request_id, availability=Availability.ACTIVE, request_id=request_id
        )
        return issued.name


@pytest.fixture
async def cluster():
    async with running_store() as store:
        await store.update(lambda tx: tx.create(CLUSTERS, new_cluster_state().seed.cluster).id)
        yield Cluster(store)


async def test_concurrent_joins_cannot_exceed_the_uses(cluster):
    token = await cluster.token(uses=2)
    results = await asyncio.gather(*(cluster.join(token, f"n{n}") for n in range(5)), return_exceptions=True)
    errors = [result.message for result in results if isinstance(result, SwarmError)]
    assert len(errors) == 3
    assert "has reached its limit (--uses 2)" in errors[0]
    assert len(cluster.store.view().all(NODES)) == 2


async def test_a_retry_of_the_last_use_succeeds_for_a_while(cluster):
    token = await cluster.token(NodeRole.MANAGER, uses=1)
    first = await cluster.join(token, "a")
    assert first.role is NodeRole.MANAGER
    assert await cluster.join(token, "a") == first
    await cluster.clock.advance(join_tokens.RETRY_WINDOW_S)
    with pytest.raises(SwarmError, match="reached its limit"):
        await cluster.join(token, "a")


async def test_a_used_up_token_cannot_repeat_the_join_of_another_token(cluster):
    await cluster.join(cluster.api.tokens().worker, "other")
    token = await cluster.token(uses=1)
    await cluster.join(token, "a")
    with pytest.raises(SwarmError, match="reached its limit"):
        await cluster.join(token, "other")


async def test_a_token_expires_and_is_then_deleted(cluster):
    token = await cluster.token(ttl_s=60)
    await cluster.join(token, "a")
    await cluster.clock.advance(60)
    with pytest.raises(SwarmError, match="has expired"):
        await cluster.join(token, "b")
    await cluster.token(ttl_s=60)
    assert cluster.store.view().get(JOIN_TOKENS, hex_digest(token)) is None


async def test_rotation_revokes_the_limited_tokens_of_that_role(cluster):
    worker, manager = await cluster.token(uses=5), await cluster.token(NodeRole.MANAGER, uses=5)
    await cluster.api.rotate_token(NodeRole.WORKER, "rotate")
    with pytest.raises(SwarmError, match="wrong or was rotated"):
        await cluster.join(worker, "a")
    assert (await cluster.join(manager, "b")).role is NodeRole.MANAGER


@pytest.mark.parametrize(("ttl_s", "uses"), [(0, 0), (-1, 1), (float("nan"), 1), (1e9, 0), (60, 10**6)])
async def test_bad_limits_are_rejected(cluster, ttl_s, uses):
    with pytest.raises(SwarmError) as raised:
        await cluster.token(ttl_s=ttl_s, uses=uses)
    assert raised.value.code is Code.INVALID_ARGUMENT
    assert not cluster.store.view().all(JOIN_TOKENS)
