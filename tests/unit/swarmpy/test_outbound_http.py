"""Parsing of the `Retry-After` header."""

from __future__ import annotations

import pytest

from swarmpy.outbound_http import retry_after_s


@pytest.mark.parametrize(
    ("header", "delay_s"),
    [
        (" 120 ", 120.0),
        ("Thu, 01 Jan 1970 00:02:00 GMT", 20.0),
        ("Thu Jan  1 00:02:00 1970", 20.0),
        ("Thu, 01 Jan 1970 01:02:00 +0100", 20.0),
        ("Thu, 01 Jan 1970 00:01:00 GMT", 0.0),
        ("", None),
        ("soon", None),
        ("-5", None),
        ("9" * 400, None),
        ("Thu, 01 Jan 10000 00:00:00 GMT", None),
        (f"Thu, 01 Jan {'9' * 30} 00:00:00 GMT", None),
    ],
)
def test_retry_after_is_seconds_or_a_date(header: str, delay_s: float | None) -> None:
    assert retry_after_s(header, 100.0) == delay_s
