"""The part of a fake buildah that exports an image."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

from tests.support.images import digest_of


def export_output(words: Sequence[str], layers: Sequence[bytes] = ()) -> str | None:
    """Act like `buildah inspect` or `buildah push` of an image with these layers; return None for other commands."""
    diff_ids = [digest_of(layer) for layer in layers]
    if words[0] == "inspect" and "--format" not in words:
        return json.dumps({"Config": json.dumps({"rootfs": {"diff_ids": diff_ids}})})
    if words[0] != "push":
        return None
    layout = Path(words[-1].removeprefix("oci:"))
    (layout / "blobs/sha256").mkdir(parents=True, exist_ok=True)

    def add(data: bytes) -> dict[str, object]:
        file = layout / "blobs" / digest_of(data).replace(":", "/")
        if not file.exists():
            file.write_bytes(data)
        return {"mediaType": "exported", "digest": digest_of(data), "size": file.stat().st_size}

    manifest = json.dumps({"config": add(b"{}"), "layers": [add(layer) for layer in layers]})
    (layout / "index.json").write_text(json.dumps({"manifests": [add(manifest.encode())]}))
    return ""
