"""Lookup of backup targets, and the encryption of their credentials and recovery keys."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.data_key import ensure_data_key
from swarmpy.manager.store.tables import BACKUP_TARGETS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.storage.backup_target import BackupTarget, Ownership, TargetAccess
from swarmpy.rpc.convert import pack, unpack
from swarmpy.security.sealing import seal, unseal
from swarmpy.util.ids import RandomBytes


def all_targets(view: StoreView) -> list[BackupTarget]:
    """Return the targets, oldest first."""
    return sorted(view.all(BACKUP_TARGETS), key=lambda target: (target.created_at, target.id))


def find_target(view: StoreView, name: str) -> BackupTarget | None:
    """Return the target with this name, or the oldest one if the name is empty."""
    return next(iter(view.find(BACKUP_TARGETS, "name", name) if name else all_targets(view)), None)


def missing_target(name: str) -> str:
    return f"there is no backup target{name and ' '}{name}: have an admin run `swarmpy backup target add`"


def with_ownership(target: BackupTarget, ownership: Ownership, other_owner: str = "") -> BackupTarget:
    """Return a target with its ownership set. It is read-only unless this swarm owns it."""
    return replace(target, is_read_only=ownership is not Ownership.OWN, ownership=ownership, other_owner=other_owner)


def seal_access(tx: Transaction, target_id: str, access: TargetAccess, random_bytes: RandomBytes) -> bytes:
    return seal(ensure_data_key(tx, random_bytes), _purpose(target_id), pack(access), random_bytes)


def unseal_access(view: StoreView, target: BackupTarget) -> TargetAccess:
    data = unseal(get_cluster(view).data_key, _purpose(target.id), target.sealed_access)
    if data is None:
        message = f"backup target {target.name} cannot be decrypted: remove it, and add it again with its recovery key"
        raise SwarmError(Code.CORRUPT, message)
    return unpack(data, TargetAccess)


def _purpose(target_id: str) -> str:
    return f"backup target {target_id}"
