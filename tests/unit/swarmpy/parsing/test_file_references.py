from __future__ import annotations

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.spec.payloads import CONFIGS_DIR, SECRETS_DIR, mounted_files, target_path
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference
from swarmpy.parsing.file_references import merge_file_references, parse_file_reference


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("site.conf", FileReference(source="site.conf")),
        ("source=a,target=/etc/a", FileReference(source="a", target="/etc/a")),
        ("src=a,uid=33,gid=34,mode=0440", FileReference(source="a", uid="33", gid="34", mode=0o440)),
        ('source=a,"target=/etc/a,b",mode=0o400', FileReference(source="a", target="/etc/a,b", mode=0o400)),
    ],
)
def test_short_and_long_forms(text: str, wanted: FileReference) -> None:
    assert parse_file_reference(text) == wanted


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("target=/etc/a", "the secret or config has no source: add source=NAME"),
        ("a,target=/etc/a", 'invalid field "a": use source=, target=, uid=, gid=, mode= or env='),
        ("source=a,mode=440", 'the mode "440" is not octal: use a leading 0, as in 0440'),
        ("source=a,mode=01777", 'the mode "01777" is out of range: use 0 to 0777'),
        ("source=a,mode=0888", 'the mode "0888" is not octal: use a leading 0, as in 0440'),
    ],
)
def test_invalid_file_reference_is_rejected(text: str, sentence: str) -> None:
    with pytest.raises(SwarmError) as caught:
        parse_file_reference(text)
    assert caught.value.message == sentence


def test_relative_targets_use_the_default_directory() -> None:
    container = ContainerSpec(
        secrets=(FileReference(source="key"), FileReference(source="key", target="tls/key.pem")),
        configs=(FileReference(source="site"), FileReference(source="site", target="//etc//site.conf")),
    )
    paths = [path for path, _ in mounted_files(container)]
    assert paths == ["/run/secrets/key", "/run/secrets/tls/key.pem", "/site", "/etc/site.conf"]


def test_added_reference_replaces_the_one_at_its_path() -> None:
    old = (FileReference(source="a", payload="a1.1"), FileReference(source="b", target="/b.conf", payload="b1.1"))
    new = FileReference(source="c", target="b.conf")
    assert merge_file_references(old, [new], (), CONFIGS_DIR) == (old[0], new)
    assert merge_file_references(old, [], ["A"], CONFIGS_DIR) == old[1:]
    again = FileReference(source="a")
    assert merge_file_references(old, [again], (), CONFIGS_DIR) == (old[1], again), "it takes the newest version"
    assert target_path(again, SECRETS_DIR) == "/run/secrets/a"
