"""The key file for a manager's log and snapshots, stored next to the log's directory.

With autolock, the key is itself encrypted with the node key, which is not in this file.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.raft.log.crypt import SECRET_BYTES, LogEncryptionKey
from swarmpy.manager.raft.log.errors import RECOVERY_HINT, newer_format_error
from swarmpy.security.sealing import seal, unseal
from swarmpy.util.files import write_atomic
from swarmpy.util.ids import RandomBytes

KEY_FILE: Final = "raft-key"
FORMAT_VERSION: Final = 1
NODE_KEY: Final = "node-key"
"""The `wrapping` value of a secret that is encrypted with the node key."""


class LogKeyFileContents(msgspec.Struct, frozen=True, omit_defaults=True):
    """The key file's contents (MessagePack). `wrapping` names the key that encrypts `secret`; "" means plaintext."""

    version: int
    key_id: int
    secret: bytes
    wrapping: str = ""


class _KeyFileVersion(msgspec.Struct, frozen=True):
    """The part that every version of the file has."""

    version: int


def key_file_path(directory: Path) -> Path:
    """Return the path of the key file for the log in `directory`."""
    return directory.parent / KEY_FILE


def load_or_create_key(
    path: Path, random_bytes: RandomBytes, *, must_exist: bool = False, node_key: bytes = b""
) -> LogEncryptionKey:
    """Load the key in `path`. If there is none, create it durably with mode 0600.

    Args:
        must_exist: an encrypted log already exists, so a new key would be useless.
        node_key: if given, encrypts the key on disk.

    Raises:
        SwarmError: FAILED_PRECONDITION if the file is missing, unreadable or from a newer version; CORRUPT if it is
            damaged; RESOURCE_EXHAUSTED if the disk is full.
    """
    try:
        return _decode(path, path.read_bytes(), node_key)[0]
    except FileNotFoundError:
        if must_exist:
            raise precondition(f"the log is encrypted, and its key file {path} is missing: {_RESTORE_HINT}") from None
    except OSError as error:
        raise precondition(f"cannot read the key file {path} ({error.strerror}): fix that and restart") from error
    key = LogEncryptionKey.from_secret(random_bytes(SECRET_BYTES))
    _write(path, key, random_bytes, node_key)
    return key


def seal_key(path: Path, random_bytes: RandomBytes, node_key: bytes) -> bool:
    """Encrypt the key in `path` with the node key, if it is in plaintext. Return whether it was.

    Raises:
        SwarmError: see `load_or_create_key`.
    """
    key, is_plain = _decode(path, path.read_bytes(), node_key)
    if is_plain:
        _write(path, key, random_bytes, node_key)
    return is_plain


def _write(path: Path, key: LogEncryptionKey, random_bytes: RandomBytes, node_key: bytes) -> None:
    secret = seal(node_key, NODE_KEY, key.secret, random_bytes) if node_key else key.secret
    stored = LogKeyFileContents(FORMAT_VERSION, key.key_id, secret, NODE_KEY if node_key else "")
    write_atomic(path, msgspec.msgpack.encode(stored), mode=0o600)


_RESTORE_HINT: Final = f"restore the original key file. If it is lost: {RECOVERY_HINT}"


def _decode(path: Path, data: bytes, node_key: bytes) -> tuple[LogEncryptionKey, bool]:
    """Return the key, and whether it was stored in plaintext."""
    try:
        version = msgspec.msgpack.decode(data, type=_KeyFileVersion).version
        if version > FORMAT_VERSION:
            raise newer_format_error(path, version, FORMAT_VERSION)
        stored = msgspec.msgpack.decode(data, type=LogKeyFileContents)
    except msgspec.DecodeError as error:
        raise _corrupt_error(path) from error
    if stored.wrapping not in ("", NODE_KEY):
        raise precondition(
            f"the key in {path} is itself encrypted ({stored.wrapping}), which this swarmpy does not support: start "
            "the version that wrote it"
        )
    secret = unseal(node_key, NODE_KEY, stored.secret) if stored.wrapping and node_key else stored.secret
    if stored.wrapping and (not node_key or secret is None):
        raise precondition(
            f"the key in {path} is encrypted, and this node's key cannot decrypt it: restore that file and "
            f"{path.parent.parent / 'worker' / NODE_KEY} from the same copy of the state directory"
        )
    assert secret is not None, "it is plain, or was opened"
    key = LogEncryptionKey(stored.key_id, secret)
    if (
        stored.version != FORMAT_VERSION
        or len(key.secret) != SECRET_BYTES
        or LogEncryptionKey.from_secret(key.secret) != key
    ):
        raise _corrupt_error(path)
    return key, not stored.wrapping


def _corrupt_error(path: Path) -> SwarmError:
    return SwarmError(Code.CORRUPT, f"the key file {path} is damaged: {_RESTORE_HINT}")
