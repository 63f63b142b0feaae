"""Backoff after a registry's rate limit."""

import pytest

from swarmpy.errors import SwarmError
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.errors import status_error
from swarmpy.worker.image.rate_limits import RateLimitBackoff
from tests.support.registries import InstantClock


def reaches_registry(backoff, image="web", auth=None, status=429, wait_s=None):
    refusal = status_error(status, host="hub", what=image, wait_s=wait_s)
    with pytest.raises(SwarmError) as caught, backoff.attempt(image, auth):
        raise refusal
    assert caught.value.retryable and caught.value.message == refusal.message
    return caught.value is refusal


@pytest.mark.parametrize(("wait_s", "expected"), [(None, [0, 15, 45, 105, 225, 465, 765]), (21600, [0, 300, 600])])
def test_the_pause_doubles_up_to_its_limit(wait_s, expected):
    clock, attempts = InstantClock(), []
    backoff = RateLimitBackoff(clock)
    for now_s in range(800):
        clock.now_s = now_s
        if reaches_registry(backoff, wait_s=wait_s):
            attempts.append(now_s)
    assert attempts == expected


def test_other_logins_images_and_errors_do_not_wait():
    backoff = RateLimitBackoff(InstantClock())
    assert reaches_registry(backoff, status=503)
    assert reaches_registry(backoff)
    assert reaches_registry(backoff, auth=Credentials("anna", "secret"))
    assert reaches_registry(backoff, image="db")


@pytest.mark.parametrize("authenticated", [False, True])
def test_only_an_anonymous_pull_is_advised_to_send_a_login(authenticated):
    message = status_error(429, host="hub", what="web", authenticated=authenticated).message
    assert ("--with-registry-auth" in message) is not authenticated
