"""Named exceptions to the allow-list, such as `bind=/srv/shop` or `port=8080`: their syntax and what they match."""

from __future__ import annotations

import enum
import posixpath
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmpy.errors import invalid
from swarmpy.model.spec.kernel import CAPABILITY_PREFIX, capability_name

MAX_EXCEPTIONS: Final = 100
MAX_LENGTH: Final = 300
AUTO_PORT: Final = "auto"
"""The value of `port` that allows published ports whose number the swarm picks."""


class ExceptionKind(enum.StrEnum):
    """What an exception allows. The values are stored in grants, so they must never be renamed."""

    PORT = "port"
    HOST = "host"
    WILDCARD = "wildcard"
    BIND = "bind"
    BIND_READ_ONLY = "bind-ro"
    NETWORK = "network"
    ALIAS = "alias"
    VOLUME = "volume"
    SECRET = "secret"
    CONFIG = "config"
    AUTH = "auth"
    CAP = "cap"
    SYSCTL = "sysctl"
    DEVICE = "device"
    RESOURCE = "resource"
    RUNTIME = "runtime"
    LOG_DRIVER = "log-driver"
    VOLUME_DRIVER = "volume-driver"
    MANAGERS = "managers"
    SUBNETS = "subnets"
    PROCESS = "process"
    PRIVILEGED = "privileged"


class NeededException(NamedTuple):
    """A setting in a spec that is refused unless an admin has granted an exception for it.

    Attributes:
        path: the field, such as `task.container.mounts[0]`.
        what: a noun phrase that names the refused setting in messages.
        kind: together with `value`, the exception that allows the setting; None if no exception does.
        hint: how to do without the setting.
        detail: further values that determine how much access the setting gives, but are too long or too sensitive for
            `what`.
    """

    path: str
    what: str
    kind: ExceptionKind | None = None
    value: str = ""
    hint: str = ""
    detail: str = ""

    @property
    def exception(self) -> str:
        """The exception as it is written after `--allow`."""
        return f"{self.kind}={self.value}" if self.value else self.kind or ""

    @property
    def is_grantable(self) -> bool:
        """Whether an admin can grant an exception for this need. For example, no exception matches a path with `..`."""
        return self.kind is not None and Exceptions([self.exception]).allow(self.kind, self.value)

    def under(self, parent: str) -> NeededException:
        """Return a copy whose field path is prefixed with `parent`."""
        return self._replace(path=f"{parent}.{self.path}".strip("."))


HELP: Final = (
    "Exceptions to a deployer's limits, such as port=8080,host=*.shop.example,bind=/srv/shop. "
    f"Kinds: {', '.join(ExceptionKind)}."
)

_NAME: Final = re.compile(r"[A-Za-z0-9][\w.:/@-]*\*?|\*", re.ASCII)
_HOST: Final = re.compile(r"(?:\*\.)?[a-z0-9_-]+(?:\.[a-z0-9_-]+)*|\*", re.ASCII)
_PORTS: Final = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?", re.ASCII)


def is_clean_path(path: str) -> bool:
    """Return whether a path is absolute, normalized and free of placeholders, so that it can be compared as text."""
    return path == "/" + posixpath.normpath(path).lstrip("/") and path.isprintable() and "{{" not in path


def _parse_path(value: str) -> str:
    path = value.rstrip("/") or value[:1]
    return path if is_clean_path(path) and "*" not in path.removesuffix("/*") else ""


def _matches_path(pattern: str, path: str) -> bool:
    """Return whether a path equals the pattern or, for a pattern such as `/a/*`, is a direct child of `/a`.

    Deeper paths do not match, because a task that mounts a child can replace any path below it with a symlink.
    """
    parent, name = posixpath.split(path)
    return is_clean_path(path) and (path == pattern or (bool(name) and posixpath.join(parent, "*") == pattern))


def _parse_ports(value: str) -> str:
    match = _PORTS.fullmatch(value)
    is_range = match is not None and 1 <= int(match[1]) <= int(match[2] or match[1]) <= 65535
    return value if is_range or value == AUTO_PORT else ""


def _matches_port(pattern: str, port: str) -> bool:
    if AUTO_PORT in (pattern, port):
        return pattern == port
    first, _, last = pattern.partition("-")
    return int(first) <= int(port) <= int(last or first)


def _parse_host(value: str) -> str:
    try:
        host = value.rstrip(".").lower().encode("idna").decode()
    except UnicodeError:
        return ""
    return host if _HOST.fullmatch(host) else ""


def _matches_host(pattern: str, host: str) -> bool:
    return host.endswith(pattern[1:]) if pattern.startswith("*") else host == pattern


def _matches_name(pattern: str, name: str) -> bool:
    return name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern


@dataclass(frozen=True, slots=True)
class _Syntax:
    """The value syntax of one kind of exception. `parse` returns the normalized value, or "" if it is invalid."""

    hint: str
    parse: Callable[[str], str]
    matches: Callable[[str, str], bool]


_PATHS: Final = _Syntax("an absolute path without `..`; DIR/* means the entries of DIR", _parse_path, _matches_path)
_HOSTS: Final = _Syntax("a host name, such as shop.example or *.shop.example", _parse_host, _matches_host)
_NAMES: Final = _Syntax(
    "a name, which may end with *", lambda value: value if _NAME.fullmatch(value) else "", _matches_name
)
_SYNTAXES: Final[Mapping[str, _Syntax]] = {
    ExceptionKind.PORT: _Syntax(f"a port, a range such as 8000-8099, or {AUTO_PORT}", _parse_ports, _matches_port),
    ExceptionKind.CAP: _Syntax(
        "a capability, such as NET_ADMIN",
        lambda value: capability_name(value).removeprefix(CAPABILITY_PREFIX),
        lambda pattern, name: pattern in (name, "ALL"),
    ),
    **dict.fromkeys((ExceptionKind.HOST, ExceptionKind.WILDCARD, ExceptionKind.ALIAS), _HOSTS),
    **dict.fromkeys((ExceptionKind.BIND, ExceptionKind.BIND_READ_ONLY, ExceptionKind.DEVICE), _PATHS),
    **dict.fromkeys(
        (ExceptionKind.NETWORK, ExceptionKind.VOLUME, ExceptionKind.SECRET, ExceptionKind.CONFIG, ExceptionKind.SYSCTL),
        _NAMES,
    ),
    ExceptionKind.AUTH: _NAMES,
    **dict.fromkeys(
        (ExceptionKind.RESOURCE, ExceptionKind.RUNTIME, ExceptionKind.LOG_DRIVER, ExceptionKind.VOLUME_DRIVER), _NAMES
    ),
}
"""The kinds that take a value."""
_IMPLIED_BY: Final = {ExceptionKind.BIND_READ_ONLY: ExceptionKind.BIND, ExceptionKind.ALIAS: ExceptionKind.HOST}


def parse_allow(values: Iterable[str]) -> tuple[str, ...]:
    """Parse comma-separated exceptions into their stored form, without duplicates.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    parsed = tuple(dict.fromkeys(_parse_one(text.strip()) for value in values for text in value.split(",")))
    if len(parsed) > MAX_EXCEPTIONS:
        raise invalid(f"{len(parsed)} exceptions are too many: a grant has at most {MAX_EXCEPTIONS}; use ranges or *")
    return parsed


def _parse_one(text: str) -> str:
    if len(text) > MAX_LENGTH:
        raise invalid(f"the exception {text[:40]!r}... is too long: the maximum is {MAX_LENGTH} characters")
    kind, equals, value = text.partition("=")
    if kind not in tuple(ExceptionKind):
        raise invalid(f"unknown exception {text!r}: use one of {', '.join(ExceptionKind)}, as in port=8080,port=8443")
    syntax = _SYNTAXES.get(kind)
    if syntax is None:
        if equals:
            raise invalid(f"invalid exception {text!r}: {kind} takes no value")
        return kind
    if not (normalized := syntax.parse(value)):
        raise invalid(f"invalid exception {text!r}: after {kind}= write {syntax.hint}")
    return f"{kind}={normalized}"


class Exceptions:
    """The allow-list exceptions that an admin has granted, such as `port=8080`.

    An exception of an unknown kind, which a later release may have stored, allows nothing.
    """

    def __init__(self, texts: Iterable[str] = ()) -> None:
        self._values: dict[str, list[str]] = {}
        for text in texts:
            kind, _, value = text.partition("=")
            self._values.setdefault(kind, []).append(value)

    def allow(self, kind: ExceptionKind, value: str = "") -> bool:
        """Return whether an exception of this kind matches the value."""
        if kind in _IMPLIED_BY and self.allow(_IMPLIED_BY[kind], value):
            return True
        syntax = _SYNTAXES.get(kind)
        return any(syntax is None or syntax.matches(pattern, value) for pattern in self._values.get(kind, ()))

    def unmet(self, needs: Iterable[NeededException]) -> list[NeededException]:
        """Return the needs that no exception allows."""
        return [need for need in needs if need.kind is None or not self.allow(need.kind, need.value)]
