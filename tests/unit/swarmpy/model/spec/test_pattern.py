from __future__ import annotations

import pytest

from swarmpy.model.spec.pattern import parse_pattern


@pytest.mark.parametrize(
    ("pattern", "text", "matches"),
    [
        ("", "web", True),
        ("eb-1", "web-1", True),
        ("^/web$", "/web", True),
        ("^/web$", "/web2", False),
        ("(?i)^WEB[[:digit:]]", "web2", True),
        ("a.", "a\ud800", True),
        ("^(a+)+$", "a" * 199 + "!", False),
        ("(.*)*(.*)*(.*)*x", "a" * 199, False),
    ],
)
def test_matching(pattern, text, matches):
    assert parse_pattern(pattern).is_in(text) is matches


@pytest.mark.parametrize(
    ("pattern", "reason"),
    [
        ("(a", r"missing \)"),
        ("[z-a]", "invalid character class range"),
        ("((a{100}){100}){100}", "invalid repetition size"),
        ("(?=a)", "invalid perl operator"),
        (r"\pL{1000}", "too large"),
        pytest.param("a" * 4097, "the maximum is 4096", id="long"),
    ],
)
def test_invalid_patterns_are_refused(pattern, reason):
    with pytest.raises(ValueError, match=reason):
        parse_pattern(pattern)
