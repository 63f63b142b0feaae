"""Changes of a node's identity while its disk stalls or is full."""

import asyncio
import contextlib
import dataclasses
import os
import random
import threading
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from scripts.cluster import until
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import NodeRole
from swarmpy.security import identity as identities
from swarmpy.security import node_key
from swarmpy.security.unlock_key import new_unlock_key, unlock_key_id
from swarmpy.util.clock import SystemClock
from swarmpy.worker.membership import renewal
from swarmpy.worker.membership.credentials import NodeCredentials
from swarmpy.worker.membership.identity_store import IdentityStore
from swarmpy.worker.session.local_node import DesiredRootCaDigests
from tests.support.new_cluster import new_cluster_state

NEW_ROOT = "new root"
DISK_FULL = SwarmError(Code.RESOURCE_EXHAUSTED, "No space left on device")


class Node:
    """A manager's credentials. Its renewed certificates come from `NEW_ROOT`, and have `role`."""

    def __init__(self, state_dir, role=NodeRole.MANAGER):
        self.old, keys = new_cluster_state().identity, IdentityStore(state_dir, SystemClock())
        self.desired = DesiredRootCaDigests(issuer=NEW_ROOT, trusted=self.old.trusted_root_digest)
        self.reports, self.roles = [], []

        async def renew(identity):
            return replace(identity, issuer=NEW_ROOT, role=role)

        async def on_renewed(before, after):
            self.roles.append((before.role, after.role))

        self.credentials = NodeCredentials(
            self.old,
            clock=SystemClock(),
            rng=random.Random(1),
            renew=renew,
            on_identity=keys.update,
            on_renewed=on_renewed,
            report_security=lambda security: self.reports.extend((security.issuer, security.unlock_key)),
            role_watch=SimpleNamespace(update=lambda assigned: None),
            keys=keys,
        )

    @contextlib.asynccontextmanager
    async def running(self):
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.credentials.run())
            yield
            task.cancel()

    async def until_renewed(self):
        await until(lambda: self.credentials.identity is not self.old, what="the certificate is renewed")


@pytest.fixture(params=["stalled", "full"])
def disk_works(request, monkeypatch):
    """An event. Until it is set, writes of the identity hang or fail."""
    works, save = threading.Event(), identities.save

    def save_if_possible(*args):
        if not works.wait(60 if request.param == "stalled" else 0):
            raise DISK_FULL
        save(*args)

    monkeypatch.setattr(identities, "save", save_if_possible)
    return works


async def test_a_renewal_blocks_nothing_and_is_reported_only_once_it_is_on_the_disk(tmp_path, disk_works):
    node = Node(tmp_path)
    node.credentials.on_security(node.desired)
    async with node.running():
        await node.until_renewed()
        node.credentials.on_security(node.desired)
        assert NEW_ROOT not in node.reports
        disk_works.set()
        await until(lambda: NEW_ROOT in node.reports, what="the renewal is reported")
    assert identities.load(tmp_path).issuer == NEW_ROOT


async def test_a_new_role_takes_effect_once_it_is_on_the_disk(tmp_path, disk_works):
    node = Node(tmp_path, NodeRole.WORKER)
    node.credentials.on_role(SimpleNamespace(role=NodeRole.WORKER))
    async with node.running():
        await node.until_renewed()
        assert not node.roles
        disk_works.set()
        await until(lambda: node.roles, what="the demotion takes effect")
    assert node.roles == [(NodeRole.MANAGER, NodeRole.WORKER)]


async def test_a_new_list_of_managers_reaches_the_disk_once_it_works(tmp_path, disk_works):
    node, managers = Node(tmp_path), ("192.0.2.7:2377",)
    async with node.running():
        with contextlib.suppress(SwarmError):  # only a full disk fails at once
            node.credentials.save_managers(managers)
        disk_works.set()
        await until(lambda: identities.load(tmp_path), what="the identity is stored")
    assert identities.load(tmp_path).managers == managers


async def test_a_write_that_stalls_and_then_fails_is_repeated(tmp_path, monkeypatch):
    node, managers = Node(tmp_path), ("192.0.2.7:2377",)
    thawed, save = threading.Event(), identities.save

    def stall_and_fail(*_):
        thawed.wait(60)
        monkeypatch.setattr(identities, "save", save)
        raise DISK_FULL

    monkeypatch.setattr(identities, "save", stall_and_fail)
    monkeypatch.setattr(renewal, "MAX_CHECK_INTERVAL_S", 0.01)
    async with node.running():
        node.credentials.save_managers(managers)
        thawed.set()
        await until(lambda: identities.load(tmp_path), what="the identity is stored")
    assert identities.load(tmp_path).managers == managers


async def test_a_full_disk_delays_a_new_unlock_key_without_ending_the_session(tmp_path, monkeypatch):
    node, key, attempts = Node(tmp_path), new_unlock_key(os.urandom), []

    def fail(*args):
        attempts.append(args)
        raise DISK_FULL

    async with node.running():
        with monkeypatch.context() as full_disk:
            full_disk.setattr(node_key, "write", fail)
            node.credentials.on_security(dataclasses.replace(node.desired, unlock_key=key))  # an error ends a session
            await until(lambda: len(attempts) > 1, what="the write is repeated")
            assert not node.reports
        await until(lambda: unlock_key_id(key) in node.reports, what="the new key is reported")
    assert node_key.read(tmp_path).unlock_key == unlock_key_id(key)
    assert identities.load(tmp_path).is_locked
