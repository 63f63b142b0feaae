"""Empty restic repositories that open at once.

`restic init` makes a key that takes half a second of CPU time to derive, in every command, which would be most of a
test's time. These repositories differ only in the cost of their key. Their format is in restic's design document.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from swarmpy.backup.restic.process import repository_url
from swarmpy.model.storage.backup_target import TargetAccess
from swarmpy.security.recovery_key import repository_access

_POLYNOMIAL: Final = "3da3358b4dc173"


def create_repositories(directory: Path, recovery_key: str, *volumes: str) -> None:
    """Create the repositories of the swarm's state and of some volumes in a target's directory."""
    for volume in ("", *volumes):
        access = repository_access(TargetAccess(url=str(directory), recovery_key=recovery_key), volume)
        _create(Path(repository_url(access)), access.password)


def _create(directory: Path, password: str) -> None:
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (directory / name).mkdir(parents=True)
    master, salt = os.urandom(64), os.urandom(64)
    derived = hashlib.scrypt(password.encode(), salt=salt, n=2, r=1, p=1, dklen=64)
    keys = {"encrypt": _text(master[:32]), "mac": {"k": _text(master[32:48]), "r": _text(master[48:])}}
    key = json.dumps(
        {"kdf": "scrypt", "N": 2, "r": 1, "p": 1, "salt": _text(salt), "data": _text(_seal(derived, keys))}
    )
    (directory / "keys" / hashlib.sha256(key.encode()).hexdigest()).write_text(key)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": _POLYNOMIAL}
    (directory / "config").write_bytes(_seal(master, config))


def _seal(key: bytes, document: object) -> bytes:
    return _encrypt(key, json.dumps(document).encode())


def _encrypt(key: bytes, plain: bytes) -> bytes:
    """Encrypt with AES-256 in counter mode, and authenticate with Poly1305-AES."""
    nonce = os.urandom(16)
    data = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(plain)
    mask = Cipher(algorithms.AES(key[32:48]), modes.CTR(nonce)).encryptor().update(bytes(16))
    return nonce + data + Poly1305.generate_tag(key[48:] + mask, data)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()
