"""The identity on whose behalf the current request runs."""

from __future__ import annotations

from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.users import LOCAL_USER, Grant, Role, Token
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.util.aio.context import set_in_block

_ON_NO_STACK: Final = f" on *, because no {STACK_LABEL} label puts the object in a stack"


@dataclass(frozen=True)
class Principal:
    """An authenticated caller and the call that it makes.

    `user` is a user's name, `token:<name>` for a token with its own grants, or `sso:<name>` for a session. `token_id`
    is empty for the local admin. `source` is the client's address, and `method` is `/package.Service/Method`.
    `in_deploy` is the id of the stack deploy that the call is part of, if any.
    """

    user: str
    grants: tuple[Grant, ...]
    token_id: str = ""
    user_id: str = ""
    source: str = ""
    method: str = ""
    in_deploy: str = ""
    _roles: dict[str, Role | None] = field(default_factory=dict, init=False, repr=False, compare=False)

    @cached_property  # a list request reads this once for each row
    def is_admin(self) -> bool:
        return any(grant.role is Role.ADMIN for grant in self.grants)

    def role_on(self, stack: str) -> Role | None:
        """Return the caller's highest role on a stack ("": objects outside any stack), or None."""
        if stack not in self._roles:  # cached, since a list request calls this once for each row
            granted = {grant.role for grant in self.grants if grant.covers(stack)}
            self._roles[stack] = next((role for role in reversed(Role) if role in granted), None)
        return self._roles[stack]

    def may(self, role: Role, stack: str) -> bool:
        """Return whether the caller has `role`, or a higher one, on a stack."""
        highest = self.role_on(stack)
        return highest is not None and highest.includes(role)

    def owns(self, token: Token) -> bool:
        """Return whether a token is the caller's current one, or another of the same user."""
        return token.id == self.token_id or (bool(self.user_id) and token.user_id == self.user_id)

    def denied(self, action: str, role: Role, stack: str | None = None) -> SwarmError:
        """Return the error for an action that needs `role`, on `stack` if that is given."""
        where = "" if stack is None else f" on stack {stack}" if stack else _ON_NO_STACK
        return SwarmError(
            Code.PERMISSION_DENIED,
            f"{self.user} may not {action}: that needs the {role} role{where}; see `swarmpy whoami`, and ask an admin",
        )

    def denied_creation(self, noun: str, name: str, stack: str) -> SwarmError:
        """Return the error for creating an object without the deployer role on its stack.

        If a deployer has only left out the stack's label, the error suggests adding the label, not a wider role.
        """
        patterns = [stack for grant in self.grants if grant.role is Role.DEPLOYER for stack in grant.stacks]
        if stack or not patterns:
            return self.denied(f"create {noun} {name}", Role.DEPLOYER, stack)
        prefixes = (name[:end] for end, character in enumerate(name) if character == "_" and end)
        own = next((prefix for prefix in prefixes if self.may(Role.DEPLOYER, prefix)), "")
        example = own or next((pattern for pattern in patterns if not pattern.endswith("*")), "STACK")
        return SwarmError(
            Code.PERMISSION_DENIED,
            f"{self.user} may not create {noun} {name} outside a stack: add `--label {STACK_LABEL}={example}`"
            + ("" if own else f", and start the name with {example}_"),
        )


LOCAL_ADMIN: Final = Principal(LOCAL_USER, (Grant(role=Role.ADMIN),))
ANONYMOUS_USER: Final = "(anonymous)"
"""The user name of a caller who is still logging in. That caller has no grants, and no user can have this name."""

_current: Final[ContextVar[Principal]] = ContextVar("caller", default=LOCAL_ADMIN)


def current_caller() -> Principal:
    """Return the caller of the request being served. Outside a request, that is the local admin."""
    return _current.get()


def acting_as(caller: Principal) -> AbstractContextManager[None]:
    """Make `caller` the current caller in the block, and in the tasks that it starts."""
    return set_in_block(_current, caller)
