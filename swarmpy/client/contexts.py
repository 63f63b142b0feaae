"""Contexts: named lists of SSH hosts or of user ports, stored in the user's configuration directory."""

from __future__ import annotations

import ipaddress
import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.client.paths import STATE_DIR_VARIABLE
from swarmpy.client.user_context import HOST_VARIABLE, HOSTS_FORMAT, SCHEME, UserPortContext, parse_hosts
from swarmpy.client.user_context import MAX_HOSTS as MAX_HOSTS
from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.util.files import make_directory, write_atomic

CONTEXT_VARIABLE: Final = "SWARMPY_CONTEXT"
DEFAULT_CONTEXT: Final = "default"
"""The built-in context: the node on this machine."""
HOST_CONTEXT: Final = f"${HOST_VARIABLE}"
"""The name of the context that the variable `HOST_VARIABLE` defines. No stored context can have this name."""
MAX_URL_LENGTH: Final = 2048
URL_FORMAT: Final = "ssh://[USER@]HOST[:PORT][,HOST...][/STATE_DIR]"

# Values that match these patterns end up in ssh's arguments, a ProxyCommand and the remote shell. So the patterns allow
# no character that any of those interprets, and no leading dash.
_NAME: Final = r"[A-Za-z0-9][A-Za-z0-9_.+-]{0,63}"
_HOST: Final = (
    r"(?:(?P<user>\w[\w.@-]*)@)?(?:(?P<name>\w[\w.-]*)|\[(?P<ipv6>[0-9A-Fa-f:.]+)\])(?::(?P<port>[0-9]{1,5}))?"
)
_STATE_DIR: Final = r"[\w./+@-]*"


class SshHost(NamedTuple):
    """An SSH destination. An empty `user` and a `port` of 0 leave the choice to the user's SSH configuration."""

    name: str
    user: str = ""
    port: int = 0

    def __str__(self) -> str:
        name = f"[{self.name}]" if ":" in self.name else self.name
        return f"{f'{self.user}@' if self.user else ''}{name}{f':{self.port}' if self.port else ''}"


class RemoteContext(NamedTuple):
    """The hosts of a cluster, in the order to try them. `state_dir` is their state directory; empty for the default."""

    name: str
    hosts: tuple[SshHost, ...]
    state_dir: str = ""
    description: str = ""

    @property
    def url(self) -> str:
        return f"ssh://{','.join(map(str, self.hosts))}{self.state_dir}"


def parse_context(name: str, url: str, description: str = "", token_file: str = "") -> RemoteContext | UserPortContext:
    """Parse a context's URL. An SSH host without a user takes the user of the host before it.

    Raises:
        SwarmError: INVALID_ARGUMENT if the name or the URL is malformed.
    """
    if not re.fullmatch(_NAME, name):
        raise invalid(
            f"invalid context name {name!r}: use up to 64 letters, digits and _.+-, and start with a letter or digit"
        )
    if len(url) > MAX_URL_LENGTH:
        raise invalid(f"the URL of a context may have at most {MAX_URL_LENGTH} characters")
    if url.startswith(SCHEME):
        return UserPortContext(name, parse_hosts(url, "the context's URL"), token_file, description)
    if not url.startswith("ssh://"):
        raise invalid(f"invalid context URL {url!r}: use {URL_FORMAT} or {SCHEME}{HOSTS_FORMAT}")
    if token_file:
        raise invalid(f"an SSH context uses no token: omit the token file, or use {SCHEME}{HOSTS_FORMAT}")
    authority, slash, path = url.removeprefix("ssh://").partition("/")
    if not re.fullmatch(_STATE_DIR, path, re.ASCII):
        raise invalid(f"invalid state directory {slash + path!r}: use only letters, digits and _./+@-")
    hosts: list[SshHost] = []
    for text in authority.split(","):
        hosts.append(parse_ssh_host(text, hosts[-1].user if hosts else ""))
    if len(hosts) > MAX_HOSTS:
        raise invalid(f"a context may have at most {MAX_HOSTS} hosts: list only managers")
    return RemoteContext(name, tuple(dict.fromkeys(hosts)), f"/{path}" if path else "", description)


def parse_ssh_host(text: str, default_user: str = "", syntax: str = URL_FORMAT) -> SshHost:
    """Parse `[USER@]HOST[:PORT]`. `syntax` is the format that the error message recommends."""
    if ":" in text.rpartition("@")[0]:
        raise invalid("a context URL cannot contain a password: use an SSH key, or type the password when ssh asks")
    user, at, address = text.rpartition("@")
    if _is_ipv6(address) and re.fullmatch(_HOST, bracketed := f"{user}{at}[{address}]", re.ASCII):
        raise invalid(f"invalid SSH host {text!r}: write an IPv6 address in brackets: {bracketed}")
    found = re.fullmatch(_HOST, text, re.ASCII)
    if found is None or (found["ipv6"] and not _is_ipv6(found["ipv6"])):
        raise invalid(f"invalid SSH host {text!r}: use {syntax}")
    if found["port"] and not 0 < int(found["port"]) < 65536:
        raise invalid(f"invalid port in {text!r}: use a number from 1 to 65535")
    return SshHost(found["name"] or found["ipv6"], found["user"] or default_user, int(found["port"] or 0))


def _is_ipv6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True


class ContextStore:
    """The user's contexts in `$XDG_CONFIG_HOME/swarmpy` or `~/.config/swarmpy`.

    Each context is a file of its own, so that concurrent commands cannot undo each other's changes.
    """

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ
        base = environ.get("XDG_CONFIG_HOME") or (f"{environ['HOME']}/.config" if environ.get("HOME") else "")
        self._directory = Path(base, "swarmpy") if base else None

    def selected_name(self, name: str | None = None, state_dir: Path | None = None) -> str:
        """Return the name of the context to use.

        The first of these decides: `name`, `state_dir`, $SWARMPY_HOST, $SWARMPY_CONTEXT, $SWARMPY_STATE_DIR,
        `context use`. A state directory selects the local node.
        """
        if name or state_dir is not None:
            return name or DEFAULT_CONTEXT
        if self._environ.get(HOST_VARIABLE):
            return HOST_CONTEXT
        if configured := self._environ.get(CONTEXT_VARIABLE):
            return configured
        return DEFAULT_CONTEXT if self._environ.get(STATE_DIR_VARIABLE) else self.current_name()

    def select(self, name: str | None = None, state_dir: Path | None = None) -> RemoteContext | UserPortContext | None:
        """Return the context that `selected_name` names, or None for the local node."""
        name = self.selected_name(name, state_dir)
        return None if name == DEFAULT_CONTEXT else self.get(name)

    def current_name(self) -> str:
        """Return the name that was last given to `use`."""
        return (self._read("current-context") or "").strip() or DEFAULT_CONTEXT

    def names(self) -> list[str]:
        files = self._directory.glob("contexts/*.json") if self._directory else ()
        return sorted(file.stem for file in files if re.fullmatch(_NAME, file.stem))

    def get(self, name: str) -> RemoteContext | UserPortContext:
        """Return a stored context or, for the name `HOST_CONTEXT`, the context that $SWARMPY_HOST defines.

        Raises:
            SwarmError: NOT_FOUND, or CORRUPT if its file is malformed.
        """
        if name == HOST_CONTEXT and (hosts := self._environ.get(HOST_VARIABLE)):
            return UserPortContext(name, parse_hosts(hosts, HOST_VARIABLE))
        text = self._read(_file_name(name))
        if text is None:
            raise _no_such_context(name)
        try:
            stored = json.loads(text)
            url = str(stored["url"])
            context = parse_context(name, url, str(stored.get("description", "")), str(stored.get("token_file", "")))
        except (ValueError, TypeError, KeyError, SwarmError) as error:
            path = self._path(_file_name(name))
            raise SwarmError(
                Code.CORRUPT, f"{path} is not a valid context: run `swarmpy context rm -f {name}` and create it again"
            ) from error
        if isinstance(context, UserPortContext) and (login := self._path(_file_name(name, "session"))).exists():
            return context._replace(session_file=str(login))
        return context

    def create(self, context: RemoteContext | UserPortContext) -> None:
        if context.name == DEFAULT_CONTEXT or self._read(_file_name(context.name)) is not None:
            raise SwarmError(Code.ALREADY_EXISTS, f'context "{context.name}" already exists: choose another name')
        self.save(context)

    def save(self, context: RemoteContext | UserPortContext) -> None:
        """Store a context, replacing any of the same name."""
        stored = {"url": context.url, "description": context.description}
        if isinstance(context, UserPortContext):
            stored["token_file"] = context.token_file
        self._write(_file_name(context.name), json.dumps(stored))

    def cluster_id(self, name: str) -> str:
        """Return the id of the cluster that a context first reached; empty if none is recorded."""
        return (self._read(_file_name(name, "cluster")) or "").strip()

    def record_cluster_id(self, name: str, cluster_id: str) -> None:
        """Record the cluster of a context, unless the context is not stored."""
        if self._read(_file_name(name)) is not None:
            self._write(_file_name(name, "cluster"), cluster_id)

    def node_ids(self, name: str) -> dict[str, str]:
        """Return a map from each of a context's hosts, as a string, to the ID of the node last seen on that host."""
        return dict(line.partition(" ")[::2] for line in (self._read(_file_name(name, "nodes")) or "").splitlines())

    def record_node_id(self, name: str, host: SshHost, node_id: str) -> None:
        """Remember which node runs on one of a context's hosts. Does nothing if the context is not stored."""
        known = self.node_ids(name)
        if known.get(str(host)) != node_id and self._read(_file_name(name)) is not None:
            lines = (" ".join(pair) for pair in (known | {str(host): node_id}).items())
            self._write(_file_name(name, "nodes"), "\n".join(lines))

    def root_digest(self, name: str) -> str:
        """Return the digest of the root CA certificate from a context's last login; empty if there was none."""
        return (self._read(_file_name(name, "root")) or "").strip()

    def save_login(self, name: str, root_digest: str, token: str) -> None:
        """Store a session's token for a context, in a file that only its owner can read."""
        self._write(_file_name(name, "root"), root_digest)
        self._write(_file_name(name, "session"), token)

    def forget_login(self, name: str) -> None:
        self._path(_file_name(name, "session")).unlink(missing_ok=True)

    def use(self, name: str) -> None:
        """Make a context the current one."""
        if name == HOST_CONTEXT:
            raise _no_such_context(name)
        if name != DEFAULT_CONTEXT:
            self._write("current-context", self.get(name).name)
        elif self.current_name() != DEFAULT_CONTEXT:
            self._path("current-context").unlink(missing_ok=True)

    def remove(self, name: str, *, force: bool = False) -> None:
        """Remove a context. The current one needs `force`, and `default` then becomes current."""
        if name == DEFAULT_CONTEXT:
            raise invalid('context "default" is the local node and cannot be removed')
        if self._read(_file_name(name)) is None:
            raise _no_such_context(name)
        if name == self.current_name():
            if not force:
                raise precondition(f'context "{name}" is in use: switch to another one first, or use --force')
            self.use(DEFAULT_CONTEXT)
        for extension in ("cluster", "nodes", "root", "session", "json"):
            self._path(_file_name(name, extension)).unlink(missing_ok=True)

    def snapshot_directory(self) -> Path:
        """Create and return the directory for the snapshots that the CLI saves by itself. Only the user can open it."""
        directory = self._path("snapshots")
        make_directory(directory, mode=0o700)
        return directory

    def _path(self, file: str) -> Path:
        if self._directory is None:
            raise precondition("there is no directory to store contexts in: set HOME or XDG_CONFIG_HOME")
        return self._directory / file

    def _read(self, file: str) -> str | None:
        if self._directory is None:
            return None
        try:
            return self._path(file).read_text(encoding="utf-8", errors="replace")
        except (FileNotFoundError, NotADirectoryError):
            return None
        except PermissionError:
            if os.access(self._directory, os.F_OK):
                raise
            return None  # $HOME belongs to another user, as after `su` or `setpriv`

    def _write(self, file: str, text: str) -> None:
        path = self._path(file)
        make_directory(path.parent)
        write_atomic(path, f"{text}\n".encode())


def _file_name(name: str, extension: str = "json") -> str:
    if not re.fullmatch(_NAME, name):
        raise _no_such_context(name)
    return f"contexts/{name}.{extension}"


def _no_such_context(name: str) -> SwarmError:
    return not_found(f"no such context: {name}")
