"""The identity on whose behalf the current request runs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.access import Grant, Role, is_granted

LOCAL_USER: Final = "local"
"""The name of whoever uses a manager's socket without a credential. No user may have it."""


@dataclass(frozen=True, slots=True)
class Caller:
    """An authenticated caller and the call that it makes.

    `user` is a user's name, `token:<name>` for a token with its own grants, or `sso:<name>` for a session. `token_id`
    is empty for the local admin. `source` is the client's address, and `method` is `/package.Service/Method`.
    """

    user: str
    grants: tuple[Grant, ...]
    token_id: str = ""
    user_id: str = ""
    source: str = ""
    method: str = ""

    @property
    def is_admin(self) -> bool:
        return any(grant.role is Role.ADMIN for grant in self.grants)

    def may(self, role: Role, stack: str) -> bool:
        """Return whether the caller has `role`, or a higher one, on a stack ("": objects outside any stack)."""
        return is_granted(self.grants, role, stack)

    def denied(self, action: str, role: Role, stack: str | None = None) -> SwarmError:
        """Return the error for an action that needs `role`, on `stack` if that is given."""
        where = "" if stack is None else f" on stack {stack}" if stack else " on all stacks (*)"
        return SwarmError(
            Code.PERMISSION_DENIED,
            f"{self.user} may not {action}: that needs the {role} role{where}; see `swarmpy whoami`, and ask an admin",
        )


LOCAL_ADMIN: Final = Caller(LOCAL_USER, (Grant(role=Role.ADMIN),))

_current: Final[ContextVar[Caller]] = ContextVar("caller", default=LOCAL_ADMIN)


def current_caller() -> Caller:
    """Return the caller of the request being served. Outside a request, that is the local admin."""
    return _current.get()


@contextmanager
def acting_as(caller: Caller) -> Iterator[None]:
    """Make `caller` the current caller in the block, and in the tasks that it starts."""
    previous = _current.set(caller)
    try:
        yield
    finally:
        _current.reset(previous)
