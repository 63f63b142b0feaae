"""The error of an attempt to get a certificate."""

from __future__ import annotations

from typing import Final

MAX_PROBLEM_LENGTH: Final = 1000
"""The length limit of an error's text. It is long enough for a CA's message with a signed link in it."""


class IssuanceError(Exception):
    """A certificate could not be obtained. The error is stored and shown to users, and never stops the control loop.

    Args:
        problem: the cause. It may quote a CA, so it is shortened and loses its control characters.
        is_transient: whether an early retry may succeed and does not count against a CA's limits.
        retry_after_s: the delay that the CA asked for when it refused a request, or 0.
        ends_order: whether the ACME order can no longer succeed.
        is_unreachable: whether the CA found the host's address, but not the response to its HTTP-01 challenge.
    """

    def __init__(
        self,
        problem: str,
        fix: str,
        *,
        is_transient: bool = False,
        retry_after_s: float = 0.0,
        ends_order: bool = False,
        is_unreachable: bool = False,
    ) -> None:
        self.problem = "".join(char if char.isprintable() else " " for char in problem[:MAX_PROBLEM_LENGTH])
        self.fix, self.is_transient, self.retry_after_s, self.ends_order = fix, is_transient, retry_after_s, ends_order
        self.is_unreachable = is_unreachable
        super().__init__(self.problem)

    def reworded(self, problem: str, fix: str) -> IssuanceError:
        """Return an error with another message, and the same effect on the order and its retry."""
        return IssuanceError(
            problem, fix, is_transient=self.is_transient, retry_after_s=self.retry_after_s, ends_order=self.ends_order
        )
