"""Tests of the errors for a failed connection to the manager during join."""

from __future__ import annotations

import ssl

import pytest

from swarmpy.util.addresses import Address
from swarmpy.worker.membership.join import tls_error

NOT_YET_VALID, HAS_EXPIRED, SELF_SIGNED = 9, 10, 18


def refused(code: int) -> ssl.SSLCertVerificationError:
    error = ssl.SSLCertVerificationError("certificate verify failed")
    error.verify_code = code
    return error


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (refused(NOT_YET_VALID), "not valid at 1970-01-01 00:00 UTC, the current time on this machine"),
        (refused(HAS_EXPIRED), "check the clocks"),
        (refused(SELF_SIGNED), "is not a swarm manager of the token's cluster"),
        (ssl.SSLError("wrong version number"), "is not a swarm manager of the token's cluster"),
    ],
)
def test_clock_skew_is_distinguished_from_a_wrong_server(error: ssl.SSLError, words: str) -> None:
    assert words in tls_error(Address("10.0.0.5", 2377), error, now=0.0).message
