"""The renewal of a node's certificate while its disk stalls."""

import asyncio
import random
import threading

from msgspec.structs import replace

from scripts.cluster import until
from swarmpy.clock import SystemClock
from swarmpy.security import identity as identities
from swarmpy.worker.membership.credentials import NodeCredentials
from swarmpy.worker.membership.identity_store import IdentityStore
from swarmpy.worker.session.local_node import DesiredRootCaDigests
from tests.support.new_cluster import new_cluster_state


async def test_a_renewal_blocks_nothing_and_is_reported_only_once_it_is_on_the_disk(tmp_path, monkeypatch):
    thawed, save, reports = threading.Event(), identities.save, []
    monkeypatch.setattr(identities, "save", lambda *args: thawed.wait(60) and save(*args))
    old, keys = new_cluster_state().identity, IdentityStore(tmp_path, SystemClock())
    desired = DesiredRootCaDigests(issuer="new root", trusted=old.trusted_root_digest)

    async def renew(identity):
        return replace(identity, issuer=desired.issuer)

    credentials = NodeCredentials(
        old,
        clock=SystemClock(),
        rng=random.Random(1),
        renew=renew,
        on_identity=keys.update,
        on_renewed=lambda *_: asyncio.sleep(0),
        report_security=lambda security: reports.append(security.issuer),
        role_watch=None,
        keys=keys,
    )
    credentials.on_security(desired)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(credentials.run())
        await until(lambda: credentials.identity is not old, what="the certificate is renewed")
        credentials.on_security(desired)
        assert desired.issuer not in reports
        thawed.set()
        await until(lambda: desired.issuer in reports, what="the renewal is reported")
        running.cancel()
    assert identities.load(tmp_path).issuer == desired.issuer
