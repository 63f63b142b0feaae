"""Backoff for pulls that a registry has rate-limited. It is kept per node, so a replacement task does not reset it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.errors import TOO_MANY_REQUESTS, RegistryError
from swarmpy.util.clock import Clock

FIRST_PAUSE_S: Final = 15.0
MAX_PAUSE_S: Final = 300.0
MAX_PAUSES: Final = 1024


class _PullPause(NamedTuple):
    until_s: float
    length_s: float
    message: str


class RateLimitBackoff:
    """Keeps a separate backoff for each pair of image and credentials.

    Another image may come from a mirror, and other credentials have their own rate limit.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pauses: dict[tuple[str, int], _PullPause] = {}

    @contextmanager
    def attempt(self, image: str, auth: Credentials | None) -> Iterator[None]:
        """Wrap a pull. While the backoff for this image lasts, raise the registry's last error instead of pulling."""
        key = (image, hash(auth))  # hashed, because a worker must not keep credentials
        last = self._pauses.get(key)
        if last is not None and self._clock.monotonic() < last.until_s:
            raise SwarmError(Code.RESOURCE_EXHAUSTED, last.message, retryable=True)
        try:
            yield
        except RegistryError as error:
            if error.status == TOO_MANY_REQUESTS:
                length_s = min(max(2 * last.length_s if last else FIRST_PAUSE_S, error.retry_after_s or 0), MAX_PAUSE_S)
                self._pauses[key] = _PullPause(self._clock.monotonic() + length_s, length_s, error.message)
                if len(self._pauses) > MAX_PAUSES:
                    del self._pauses[next(iter(self._pauses))]
            raise
        self._pauses.pop(key, None)
