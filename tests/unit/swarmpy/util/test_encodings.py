"""Decoding of users' text files, and of other programs' JSON."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.util import lenient_json
from swarmpy.util.encodings import decode_text

ENCODINGS = ("utf-8", "utf-16-le", "utf-16-be")


class Config(msgspec.Struct):
    name: str = ""
    mirrors: tuple[str, ...] = ()


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize(("text", "decoded"), [("", ""), ("é=上\r\nb\rc\n", "é=上\nb\nc\n")])
def test_a_byte_order_mark_selects_the_encoding(encoding: str, text: str, decoded: str) -> None:
    assert decode_text(f"\ufeff{text}".encode(encoding)) == decoded


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_the_error_names_the_line_and_the_fix(encoding: str) -> None:
    # In UTF-16, one byte of 上 equals a line feed.
    data = "\ufeff上\n上\na\ud800b\n".encode(encoding, "surrogatepass")
    with pytest.raises(UnicodeError, match=r"^line 3 has a character that is .*: save it as UTF-8$"):
        decode_text(data)


def test_invalid_bytes_can_be_preserved() -> None:
    assert decode_text(b"# caf\xe9", "surrogateescape").encode("utf-8", "surrogateescape") == b"# caf\xe9"


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_json_may_have_a_byte_order_mark(encoding: str) -> None:
    assert lenient_json.decode('\ufeff{"name": "é", "mirrors": null}'.encode(encoding), Config) == Config("é")


def test_invalid_utf8_in_json_is_replaced_as_in_go() -> None:
    assert lenient_json.decode(b'{"name": "caf\xe9"}', Config) == Config("caf\ufffd")
