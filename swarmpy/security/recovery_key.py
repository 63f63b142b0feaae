"""Recovery keys, `SWMREC-1-<32 random bytes, hexadecimal>`, from which the passwords of all backups are derived.

The swarm's state is encrypted with the key itself, and each volume with a password of its own. A node is only sent the
passwords of the volumes that it handles, so it can read neither other volumes nor the swarm's keys. The derivation is a
plain hash, so that `sha256sum` can repeat it without swarmpy; the key is random, and needs no stretching.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.storage.backup_target import RepositoryAccess, TargetAccess
from swarmpy.util.ids import RandomBytes

_PREFIX: Final = "SWMREC-1-"
_KEY_BYTES: Final = 32


def new_recovery_key(random_bytes: RandomBytes) -> str:
    return _PREFIX + random_bytes(_KEY_BYTES).hex()


def check_recovery_key(text: str) -> None:
    """Raise INVALID_ARGUMENT if a key is malformed. The message does not quote it."""
    if not re.fullmatch(f"{_PREFIX}[0-9a-f]{{{2 * _KEY_BYTES}}}", text):
        raise invalid(
            f"the recovery key is malformed: expected {_PREFIX}<{2 * _KEY_BYTES} characters>, as printed by "
            "`swarmpy backup target add`"
        )


def repository_access(target: TargetAccess, volume: str = "") -> RepositoryAccess:
    """Return the URL, credentials and password for the backups of `volume`, or of the swarm's state if it is empty."""
    key = target.recovery_key
    password = hashlib.sha256(f"{volume}:{key}".encode()).hexdigest() if volume else key
    return RepositoryAccess(url=target.url, credentials=target.credentials, volume=volume, password=password)
