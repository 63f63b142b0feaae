"""The parts of an ACME CA's JSON objects that the client reads (RFC 8555, section 7.1; RFC 9773).

The `acme` library's own classes reject a whole object for a status that they do not list, such as `expired`, or for a
field that we never use.
"""

from __future__ import annotations

import datetime

import msgspec


class Problem(msgspec.Struct, frozen=True):
    """An error (RFC 7807). Some CAs send an empty one for a challenge that has not failed."""

    type: str | None = None
    detail: str | None = None
    instance: str | None = None
    subproblems: tuple[Problem, ...] | None = None

    def __bool__(self) -> bool:
        return bool(self.type or self.detail)

    @property
    def code(self) -> str:
        """The last part of the type, such as `rateLimited`."""
        return (self.type or "").rpartition(":")[2]

    def describe(self) -> str:
        text = self.detail or self.type or ""
        causes = [one.detail for one in self.subproblems or () if one.detail and one.detail not in text]
        link = f" ({self.instance})" if self.code == "userActionRequired" and self.instance else ""
        return ": ".join([text, *causes]) + link


class Identifier(msgspec.Struct, frozen=True):
    value: str


class Order(msgspec.Struct, frozen=True):
    status: str
    identifiers: tuple[Identifier, ...] | None = None
    authorizations: tuple[str, ...] | None = None
    finalize: str | None = None
    certificate: str | None = None
    error: Problem | None = None


class Challenge(msgspec.Struct, frozen=True):
    type: str = ""
    url: str = ""
    status: str = "pending"
    error: Problem | None = None


class Authorization(msgspec.Struct, frozen=True):
    status: str
    challenges: tuple[Challenge, ...] | None = None

    @property
    def error(self) -> Problem | None:
        return next((one.error for one in self.challenges or () if one.error), None)


class Window(msgspec.Struct, frozen=True):
    start: datetime.datetime
    end: datetime.datetime


class RenewalInfo(msgspec.Struct, frozen=True, rename="camel"):
    suggested_window: Window
