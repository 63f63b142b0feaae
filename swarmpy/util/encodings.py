"""Decoding of text files: UTF-8, or UTF-16 with a byte-order mark."""

from __future__ import annotations

import io
import json


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode a file's bytes as `json.loads` would, removing any byte-order mark, and normalize its line endings.

    Args:
        errors: the error handler, as for `bytes.decode`.

    Raises:
        UnicodeError: the data has invalid bytes. The message gives the line and the fix, and quotes nothing.
    """
    try:
        return io.TextIOWrapper(io.BytesIO(data), json.detect_encoding(data), errors).read()
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        raise UnicodeError(f"line {line} has a character that is neither UTF-8 nor UTF-16: save it as UTF-8") from None
