"""The lookup of a backup's name from what a user calls it: a volume, a directory's path, or either with `@NODE`."""

from __future__ import annotations

from collections.abc import Sequence

from swarmpy.errors import invalid, not_found
from swarmpy.manager.access.visibility import visible
from swarmpy.manager.store.tables import BACKUPS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.storage.backup import BackupStatus
from swarmpy.model.storage.backup_scope import copy_backup_name
from swarmpy.model.storage.mounts import normalize_source


def resolve(view: StoreView, ref: str) -> str:
    """Return the name of the backups that `ref` stands for. A name without a visible status is returned as is.

    Raises:
        SwarmError: INVALID_ARGUMENT if `ref` fits several backups, as for a volume of which each node has its own copy;
            NOT_FOUND for a path without backups.
    """
    if not (ref := normalize_source(ref)):
        return ref
    statuses = [status for status in visible(view).all(BACKUPS) if status.volume and not status.is_barred]
    if ref.endswith("@"):  # the backups from before there were copies
        ref, statuses = ref[:-1], [status for status in statuses if not status.is_copy]
    found = [status for status in statuses if ref in (status.volume, status.name, status.source)]
    if not found:
        found = [status for status in statuses if ref == f"{status.source or status.volume}@{status.node}"]
    if (earlier := _from_before_copies(found)) is not None:
        return earlier.volume
    # The backups from before a volume was spread over several nodes must not hide the newer ones of its copies.
    found = [status for status in found if status.schedule] or [s for s in found if s.name == ref] or found
    if len(found) > 1:
        is_distinct = len({status.name for status in found}) == len(found)
        names = sorted(status.name if is_distinct else status.volume for status in found)
        raise invalid(f"{ref} has several separate backups: name one of {', '.join(names)}")
    if found:
        return found[0].volume
    if ref.startswith("/"):
        raise not_found(f"there is no backup of directory {ref}: see `swarmpy backup ls`")
    volume, _, node = ref.partition("@")
    return copy_backup_name(volume, node) if node else ref


def _from_before_copies(found: Sequence[BackupStatus]) -> BackupStatus | None:
    """Return the status from before there were copies, if it still has the only backups of its node's data.

    That is so if the node was lost, and a service that shared the volume has started elsewhere without the data.
    """
    unsaved = {status.node for status in found if status.is_copy and status.schedule and status.latest is None}
    earlier = [status for status in found if not status.is_copy]
    return earlier[0] if len(earlier) == 1 and earlier[0].latest is not None and earlier[0].node in unsaved else None
