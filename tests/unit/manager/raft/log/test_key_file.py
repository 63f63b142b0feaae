"""The Raft key file: creation, permissions, and errors for missing, corrupt or newer files."""

from __future__ import annotations

import os
from pathlib import Path

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log.crypt import LogEncryptionKey
from swarmpy.manager.raft.log.key_file import LogKeyFileContents, key_file_path, load_or_create_key, seal_key

PUT_BACK = (
    "restore the original key file. If it is lost: with other managers up, run `swarmpy swarm leave --force` on"
    " this node and join again; if it is the only manager, restore a snapshot"
)


def no_randomness(_size_bytes: int) -> bytes:
    raise AssertionError("a key is there already")


def refusal(path: Path, *, must_exist: bool = False) -> tuple[Code, str]:
    with pytest.raises(SwarmError) as caught:
        load_or_create_key(path, no_randomness, must_exist=must_exist)
    return caught.value.code, caught.value.message


def test_key_is_created_once_with_owner_only_permissions(tmp_path: Path) -> None:
    path = key_file_path(tmp_path / "raft")
    assert path == tmp_path / "raft-key"
    made = load_or_create_key(path, os.urandom)
    assert load_or_create_key(path, no_randomness, must_exist=True) == made
    assert path.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [path]


def test_missing_key_of_encrypted_log_is_not_regenerated(tmp_path: Path) -> None:
    path = tmp_path / "raft-key"
    assert refusal(path, must_exist=True) == (
        Code.FAILED_PRECONDITION,
        f"the log is encrypted, and its key file {path} is missing: {PUT_BACK}",
    )
    assert list(tmp_path.iterdir()) == []


def test_any_bit_flip_in_the_key_file_is_detected(tmp_path: Path) -> None:
    path = tmp_path / "raft-key"
    load_or_create_key(path, os.urandom)
    sound = path.read_bytes()
    newer = f"{path} has format version"
    for at in range(len(sound)):
        path.write_bytes(sound[:at] + bytes([sound[at] ^ 1]) + sound[at + 1 :])
        code, message = refusal(path)
        assert message == f"the key file {path} is damaged: {PUT_BACK}" or message.startswith(newer), at
        assert code in (Code.CORRUPT, Code.FAILED_PRECONDITION)
    for cut in range(len(sound)):
        path.write_bytes(sound[:cut])
        assert refusal(path)[0] is Code.CORRUPT


def test_newer_format_and_wrapped_key_have_specific_errors(tmp_path: Path) -> None:
    path, key = tmp_path / "raft-key", LogEncryptionKey.from_secret(bytes(32))
    path.write_bytes(msgspec.msgpack.encode({"version": 2, "sealed_by": "who knows"}))
    assert refusal(path) == (
        Code.FAILED_PRECONDITION,
        f"{path} has format version 2, written by a newer swarmpy; this release reads up to version 1: start the newer"
        " version again",
    )
    path.write_bytes(msgspec.msgpack.encode(LogKeyFileContents(1, key.key_id, b"sealed", "unlock-key")))
    assert refusal(path) == (
        Code.FAILED_PRECONDITION,
        f"the key in {path} is itself encrypted (unlock-key), which this swarmpy does not support: start the version"
        " that wrote it",
    )


def test_key_is_wrapped_by_the_node_key_at_creation_or_later(tmp_path: Path) -> None:
    first, later, node_key = tmp_path / "first", tmp_path / "later", bytes(range(32))
    made = load_or_create_key(first, os.urandom, node_key=node_key)
    plain = load_or_create_key(later, os.urandom)
    assert [seal_key(path, os.urandom, node_key) for path in (first, later, later)] == [False, True, False]
    for path, key in ((first, made), (later, plain)):
        assert key.secret not in path.read_bytes()
        assert load_or_create_key(path, no_randomness, must_exist=True, node_key=node_key) == key
        assert "this node's key cannot decrypt it" in refusal(path)[1]


def test_unreadable_key_file_is_reported_with_its_path(tmp_path: Path) -> None:
    (tmp_path / "raft-key").mkdir()
    assert refusal(tmp_path / "raft-key") == (
        Code.FAILED_PRECONDITION,
        f"cannot read the key file {tmp_path / 'raft-key'} (Is a directory): fix that and restart",
    )
