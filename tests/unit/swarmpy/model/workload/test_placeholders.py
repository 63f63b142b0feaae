"""Tests of the time and size limits on user-supplied task templates."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.workload.placeholders import NAMES, expand
from swarmpy.util.template import TooManyStepsError
from swarmpy.util.template.scan import placeholder_spans
from tests.support.sampling import min_examples

FIELDS = dict.fromkeys(NAMES, "1")


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "{{range $}}" * 40 + "x" + "{{end}}" * 40,
        '{{$a := "xxxxxxxx"}}' + "{{$a := print $a $a}}" * 60 + "{{len $a}}",
        '{{$a := "xxxxxxxx"}}' + "{{$a := print $a $a}}" * 14 + "{{$a}}" * 200,
    ],
)
def test_expensive_templates_are_refused(text: str) -> None:
    with pytest.raises(TooManyStepsError):
        expand(text, FIELDS, {})


@pytest.mark.slow
def test_long_templates_and_ranges_are_accepted() -> None:
    labels = {f"l{number}": "x" for number in range(500)}
    assert expand("{{range .Service.Labels}}{{.}}{{end}}", FIELDS, labels) == "x" * 500
    assert expand("{{print .Task.Slot}}-" * 20_000, FIELDS, {}) == "1-" * 20_000


@pytest.mark.slow
@min_examples(300)
@given(st.lists(st.sampled_from(["{{", "}}", "{", "}", " ", "\n", "a"]), max_size=12).map("".join))
def test_the_scanner_agrees_with_its_regular_expression(text):
    assert list(placeholder_spans(text)) == [found.span() for found in re.finditer(r"\{\{\s*(.*?)\s*\}\}", text)]
