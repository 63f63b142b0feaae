"""The YAML that `stack config` writes reads back the same, and the two parsers agree."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.compose.files.tree import SourceLocation, YamlNode, dump_yaml, parse
from tests.support.sampling import min_examples

HERE = SourceLocation("here", 1)

like_numbers = st.text("0123456789+-.eExXo:_abcf", min_size=1, max_size=9)
words = st.sampled_from(["yes", "No", "on", "~", "null", "", "<<", "=", "True", ".inf", ".NaN", "2026-12-20", "1:20"])
printable = st.characters(exclude_categories=("Cs", "Cc", "Zl", "Zp"))  # PyYAML folds odd line breaks into spaces
texts = like_numbers | words | st.text(printable, max_size=20)
scalars = texts | st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False)
documents = st.recursive(
    scalars, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=3), max_leaves=12
)


def tree(value: Any) -> YamlNode:
    match value:
        case dict():
            return YamlNode({key: tree(child) for key, child in value.items()}, HERE)
        case list():
            return YamlNode([tree(child) for child in value], HERE)
    return YamlNode(value, HERE)


@min_examples(60)
@given(st.dictionaries(texts, documents, max_size=4))
def test_document_round_trips(document: dict[str, Any]) -> None:
    again = parse(dump_yaml(tree(document)), "again").to_python()
    assert again == document
    assert repr(again) == repr(document)  # 1 is 1.0, and True is 1


def test_a_string_that_docker_would_read_as_an_octal_number_is_quoted() -> None:
    assert dump_yaml(parse("text: '0o400'\nmode: 0o400", "file")) == "text: '0o400'\nmode: 0o400\n"


@pytest.mark.parametrize(
    "text",
    [
        "a: &x {k: 1}\nb: &x {l: é😸}\nc: &y\n  <<: *x\n  <<: [*x, {m: 2}]\nd: *y",
        "ports: [22:22, '80', 0755, 0o17, 1.10, 2026-12-20, yes, ~]",
        "a: !reset []\nb: !override 1\nc: !override '1'\nd: !\ne: ! 1\nf: !!str 1",
        "a: |\r\n  one\r\n   two\r\nb: >-\r\n  three\tfour\r\nc:\tfive\t# six",
        "a:\n\ufeffb: 1",
    ],
)
def test_both_parsers_give_the_same_values_and_lines(text: str) -> None:
    refused_by_libyaml = f"{text}\n\t\n"
    assert parse(text, "file") == parse(refused_by_libyaml, "file")
