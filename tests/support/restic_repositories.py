"""Empty restic repositories that open at once, and the files that years of backups would leave in a repository.

`restic init` makes a key that takes half a second of CPU time to derive, in every command, which would be most of a
test's time. These repositories differ only in the cost of their key. Their format is in restic's design document.
"""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
import os
import struct
from datetime import datetime, timedelta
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


def add_history(directory: Path, master_key: str, snapshot: str, hours: range, *, is_pruned: bool = False) -> None:
    """Add what hourly backups in pause mode leave of a small file that keeps changing.

    Args:
        master_key, snapshot: the output of `restic cat` for the key and for a backup.
        hours: how long before that backup each one was made.
        is_pruned: leave out the warm-ups, and let all snapshots share two packs and an index file.
    """
    writer, latest = _Writer(directory, master_key), json.loads(snapshot)
    kinds = [["backup", "provisional"], ["confirmation"], *([] if is_pruned else [["warm-up"]])]
    for hour, tags in itertools.product(hours, kinds):
        at = datetime.fromisoformat(latest["time"]) - timedelta(hours=hour)
        file = {"name": "rows", "type": "file", "size": 64, "content": [writer.add_blob("data", os.urandom(64))]}
        root = writer.add_tree({"name": "_data", "type": "dir", "subtree": writer.add_tree(file)})
        writer.save("snapshots", latest | {"time": at.isoformat(), "tree": root, "tags": [*tags, f"run-{hour}"]})
        if not is_pruned:
            writer.flush()
    writer.flush()


class _Writer:
    """Writes the files of a repository. Blobs are collected until `flush`."""

    def __init__(self, directory: Path, master_key: str) -> None:
        keys = json.loads(master_key)
        self._key = b"".join(map(base64.b64decode, (keys["encrypt"], keys["mac"]["k"], keys["mac"]["r"])))
        self._directory = directory
        self._blobs: dict[str, dict[str, bytes]] = {}

    def add_blob(self, kind: str, data: bytes) -> str:
        blob_id = hashlib.sha256(data).hexdigest()
        self._blobs.setdefault(kind, {})[blob_id] = _encrypt(self._key, data)
        return blob_id

    def add_tree(self, node: object) -> str:
        return self.add_blob("tree", json.dumps({"nodes": [node]}).encode())

    def save(self, kind: str, document: object) -> None:
        sealed = _seal(self._key, document)
        (self._directory / kind / hashlib.sha256(sealed).hexdigest()).write_bytes(sealed)

    def flush(self) -> None:
        """Write a pack for each kind of blob, and an index file for those."""
        if self._blobs:
            self.save("index", {"packs": [self._save_pack(kind, blobs) for kind, blobs in self._blobs.items()]})
            self._blobs.clear()

    def _save_pack(self, kind: str, blobs: dict[str, bytes]) -> object:
        """Return the pack's entry in the index."""
        pack, header, entries = bytearray(), bytearray(), []
        for blob_id, sealed in blobs.items():
            entries.append({"id": blob_id, "type": kind, "offset": len(pack), "length": len(sealed)})
            header += struct.pack("<BI", kind == "tree", len(sealed)) + bytes.fromhex(blob_id)
            pack += sealed
        sealed = _encrypt(self._key, bytes(header))
        pack += sealed + struct.pack("<I", len(sealed))
        pack_id = hashlib.sha256(pack).hexdigest()
        path = self._directory / "data" / pack_id[:2] / pack_id
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(pack)
        return {"id": pack_id, "blobs": entries}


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
