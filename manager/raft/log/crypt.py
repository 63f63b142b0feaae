"""Encryption at rest with AES-256-GCM. Associated data binds each payload to its position in the file.

A ciphertext starts with the key id and a random nonce. Checksums cover the ciphertext, so a torn write can be
distinguished from corruption without the key.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol, TypeAlias

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from swarmpy.manager.raft.log.errors import corrupt_file_error, wrong_key_error
from swarmpy.util.ids import RandomBytes

CODEC_PLAIN: Final = 0
CODEC_AES_GCM: Final = 1
CODECS: Final = frozenset({CODEC_PLAIN, CODEC_AES_GCM})
SECRET_BYTES: Final = 32

_KEY_ID: Final = struct.Struct("<Q")
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
OVERHEAD_BYTES: Final = _KEY_ID.size + _NONCE_BYTES + _TAG_BYTES

Buffer: TypeAlias = "bytes | memoryview"


@dataclass(frozen=True, slots=True)
class LogEncryptionKey:
    """The key that encrypts one member's log and snapshots. `secret` has `SECRET_BYTES` bytes and is not in `repr`."""

    key_id: int
    secret: bytes = field(repr=False)

    @classmethod
    def from_secret(cls, secret: bytes) -> LogEncryptionKey:
        """Return a key whose id is derived from `secret`, so that a corrupt key file can be detected."""
        return cls(_KEY_ID.unpack_from(hashlib.sha256(secret).digest())[0], secret)


class DecryptionError(Exception):
    """Decryption failed.

    Args:
        reason: the problem, as a sentence fragment.
        is_damage: the data is corrupt, as opposed to the key being wrong or missing.
    """

    def __init__(self, reason: str, *, is_damage: bool) -> None:
        super().__init__(reason)
        self.reason, self.is_damage = reason, is_damage


class StorageCipher(Protocol):
    """Encrypts and decrypts stored data. Thread-safe."""

    @property
    def codec(self) -> int:
        """The codec id of the output of `seal`."""

    @property
    def overhead_bytes(self) -> int:
        """The number of bytes that `seal` adds."""

    def seal(self, plain: bytes, aad: bytes) -> bytes:
        """Encrypt `plain`. Decryption requires the same associated data, `aad`."""

    def open(self, codec: int, sealed: Buffer, aad: Buffer) -> Buffer:
        """Decrypt data that was sealed with one of `CODECS`.

        Raises:
            DecryptionError: the key is missing, or the data or `aad` fails authentication.
        """


class PlaintextCipher:
    """A `StorageCipher` that stores plaintext and rejects encrypted data. `key_file` is used in error messages."""

    codec: Final = CODEC_PLAIN
    overhead_bytes: Final = 0

    def __init__(self, key_file: Path) -> None:
        self._key_file = key_file

    def seal(self, plain: bytes, aad: bytes) -> bytes:
        return plain

    def open(self, codec: int, sealed: Buffer, aad: Buffer) -> Buffer:
        if codec == CODEC_PLAIN:
            return sealed
        raise DecryptionError(
            f"encrypted with key {_key_id(sealed):016x}, and the key file {self._key_file} is missing", is_damage=False
        )


class AesGcmCipher:
    """A `StorageCipher` that encrypts with the first key and decrypts with any. It also reads older plaintext.

    Args:
        keys: the current key, then older ones.
        random_bytes: the nonce source; it must not repeat, even across restarts.
        key_file: the keys' path, for error messages.
    """

    codec: Final = CODEC_AES_GCM
    overhead_bytes: Final = OVERHEAD_BYTES

    def __init__(self, keys: Sequence[LogEncryptionKey], random_bytes: RandomBytes, key_file: Path) -> None:
        self._key_file, self._random_bytes = key_file, random_bytes
        self._ciphers = {key.key_id: AESGCM(key.secret) for key in keys}
        self._current_id = keys[0].key_id
        self._current, self._prefix = self._ciphers[self._current_id], _KEY_ID.pack(self._current_id)

    def seal(self, plain: bytes, aad: bytes) -> bytes:
        nonce = self._random_bytes(_NONCE_BYTES)
        return b"".join((self._prefix, nonce, self._current.encrypt(nonce, plain, aad)))

    def open(self, codec: int, sealed: Buffer, aad: Buffer) -> Buffer:
        if codec == CODEC_PLAIN:
            return sealed
        key_id = _key_id(sealed)
        cipher = self._ciphers.get(key_id)
        if cipher is None:
            raise DecryptionError(
                f"encrypted with key {key_id:016x}, but {self._key_file} holds key {self._current_id:016x}",
                is_damage=False,
            )
        body = _KEY_ID.size + _NONCE_BYTES
        try:
            return cipher.decrypt(bytes(sealed[_KEY_ID.size : body]), sealed[body:], aad)
        except InvalidTag as error:
            raise DecryptionError(
                f"authentication with key {key_id:016x} failed: the data was modified", is_damage=True
            ) from error


def unseal(sealer: StorageCipher, codec: int, sealed: Buffer, aad: Buffer, *, path: Path, offset: int) -> Buffer:
    """Decrypt data that was read at `offset` of `path`.

    Raises:
        SwarmError: FAILED_PRECONDITION if the key is wrong or missing; CORRUPT if authentication fails.
    """
    try:
        return sealer.open(codec, sealed, aad)
    except DecryptionError as error:
        raise (
            corrupt_file_error(path, offset, error.reason) if error.is_damage else wrong_key_error(path, error.reason)
        ) from error


def _key_id(sealed: Buffer) -> int:
    if len(sealed) < OVERHEAD_BYTES:
        raise DecryptionError(f"{len(sealed)} bytes is too short for encrypted data", is_damage=True)
    key_id: int = _KEY_ID.unpack_from(sealed)[0]
    return key_id
