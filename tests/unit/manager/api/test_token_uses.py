"""Tests of the record of each token's last use."""

from __future__ import annotations

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.token_reaper import TokenReaper
from swarmpy.manager.api.token_uses import FLUSH_INTERVAL_S, RESOLUTION_S, TokenUseRecorder
from swarmpy.manager.api.users import token_to_proto
from swarmpy.manager.store.tables import CLUSTERS, TOKEN_USES, TOKENS
from swarmpy.model import features
from swarmpy.model.access.users import Token
from swarmpy.model.cluster.cluster import Cluster
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import put, running_store

TOKEN = Token(id="t", name="ci", digest="d")


class LeaderAfterElection:
    """A forwarder whose first call finds no leader, and whose manager leads from then on."""

    calls = 0

    async def call(self, here, _there):
        self.calls += 1
        if self.calls == 1:
            raise SwarmError(Code.UNAVAILABLE, "no leader")
        return await here()


async def test_a_use_is_stored_at_most_hourly_and_deleted_after_its_token():
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        await put(store, TOKENS, TOKEN)
        clock, shown = FakeClock(), []
        recorder, first_at = TokenUseRecorder(store, clock, LeaderAfterElection()), clock.now()
        async with run_control_loops(recorder):
            for delay_s in (2 * FLUSH_INTERVAL_S, RESOLUTION_S, FLUSH_INTERVAL_S):
                recorder.note("t")
                recorder.note("revoked")
                await clock.advance(delay_s)
                shown.append(token_to_proto(store.view(), TOKEN).last_used_at - first_at)
        assert shown == [0, 0, 2 * FLUSH_INTERVAL_S + RESOLUTION_S]
        assert [use.id for use in store.view().all(TOKEN_USES)] == ["t"]
        await store.update(lambda tx: tx.delete(TOKENS, "t"))
        async with run_control_loops(TokenReaper(store, clock)):
            await settle()
        assert not store.view().all(TOKEN_USES)
