"""Tests of identity encryption at rest (autolock), including crashes between writes."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest

from scripts.cluster import until
from swarmpy.errors import Code, SwarmError
from swarmpy.security import identity as identities
from swarmpy.security import node_key
from swarmpy.security.identity import Identity
from swarmpy.security.unlock_key import new_unlock_key, unlock_key_id
from swarmpy.util.clock import SystemClock
from swarmpy.worker.membership.identity_store import IdentityStore
from tests.support.new_cluster import new_cluster_state
from tests.support.supervisor import run_fake_supervisor

ADDR = "127.0.0.1"


def keys(*seeds: int) -> list[str]:
    return [new_unlock_key(random.Random(seed).randbytes) for seed in seeds]


def started(tmp_path: Path) -> tuple[IdentityStore, Identity]:
    """Return the lock of a worker that was started anew, and the identity that it finds."""
    lock = IdentityStore(tmp_path, SystemClock())
    identity = lock.load(ADDR)
    assert identity is not None
    return lock, identity


def locked(tmp_path: Path, unlock_key: str) -> Identity:
    """Lock a node that is a manager; return its identity."""
    identity, lock = new_cluster_state().identity, IdentityStore(tmp_path, SystemClock())
    lock.save(identity)
    assert lock.set_unlock_key(unlock_key), "what was saved before is plain"
    lock.save(identity)
    assert not lock.set_unlock_key(unlock_key)
    assert lock.unlock_key == unlock_key_id(unlock_key)
    return identity


async def test_restarted_node_opens_only_with_the_unlock_key(tmp_path: Path) -> None:
    right, wrong = keys(1, 2)
    identity = locked(tmp_path, right)
    assert identity.key_pem not in (tmp_path / "worker" / identities.FILE).read_bytes()
    async with run_fake_supervisor(tmp_path):
        lock, found_locked = started(tmp_path)
        assert (found_locked.is_locked, found_locked.key_pem) == (True, b"")
        assert await lock.unlock_from_supervisor(found_locked) == found_locked, "swarmpyd was started anew, too"
        with pytest.raises(SwarmError, match="invalid key provided") as caught:
            await lock.unlock(found_locked, wrong)
        assert caught.value.code is Code.PERMISSION_DENIED
        with pytest.raises(SwarmError, match="the unlock key is malformed"):
            await lock.unlock(found_locked, "secret")
        assert await lock.unlock(found_locked, right) == identity


async def test_restarted_worker_shares_its_first_node_key_at_once(tmp_path: Path) -> None:
    """Otherwise a node that is promoted under autolock starts a manager that stays locked."""
    IdentityStore(tmp_path, SystemClock()).save(new_cluster_state().identity)
    lock, identity = started(tmp_path)
    async with run_fake_supervisor(tmp_path) as supervisor, asyncio.TaskGroup() as group:
        sender = group.create_task(lock.run())
        await asyncio.sleep(0)
        assert lock.set_unlock_key(*keys(1))
        lock.update(identity)
        await lock.wait_until_updated()
        await until(supervisor.asked.is_set, what="swarmpyd is sent the key", deadline_s=5)
        sender.cancel()
    assert started(tmp_path)[1].is_locked


async def test_key_rotation_rewrites_one_file_and_empty_key_unlocks(tmp_path: Path) -> None:
    first, second = keys(1, 2)
    identity = locked(tmp_path, first)
    sealed = (tmp_path / "worker" / identities.FILE).read_bytes()
    async with run_fake_supervisor(tmp_path):
        lock, found_locked = started(tmp_path)
        await lock.unlock(found_locked, first)
        assert not lock.set_unlock_key(second)
        assert (tmp_path / "worker" / identities.FILE).read_bytes() == sealed
        lock, found_locked = started(tmp_path)
        assert await lock.unlock(found_locked, second) == identity
        lock.set_unlock_key("")
        assert started(tmp_path)[1] == identity
        await lock.erase()
        assert identities.load(tmp_path) is None
        assert node_key.read(tmp_path) is None


def test_crash_before_the_first_encryption_leaves_the_node_unlocked(tmp_path: Path) -> None:
    (key,) = keys(1)
    identity, lock = new_cluster_state().identity, IdentityStore(tmp_path, SystemClock())
    lock.save(identity)
    lock.set_unlock_key(key)
    lock, again = started(tmp_path)
    assert (again, lock.unlock_key) == (identity, "")
    assert lock.set_unlock_key(key), "the key that nobody has any more is replaced"


async def test_missing_or_corrupt_node_key_is_reported(tmp_path: Path) -> None:
    (key,) = keys(1)
    locked(tmp_path, key)
    path = node_key.key_file_path(tmp_path)
    path.unlink()
    lock, identity = started(tmp_path)
    with pytest.raises(SwarmError, match=f"{path} is missing"):
        await lock.unlock(identity, key)
    path.write_bytes(b"\xc1")
    with pytest.raises(SwarmError, match=f"{path} is corrupt"):
        started(tmp_path)
