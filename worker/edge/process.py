"""The HAProxy process: its ports and files, and the requests that make swarmpyd start, replace and stop it."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import pwd
import re
import resource
import socket
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from swarmpy.daemon import haproxy
from swarmpy.errors import Code, SwarmError
from swarmpy.linux import json_lines
from swarmpy.linux.interface_addresses import lasting_addresses
from swarmpy.model.deploys.adoption import SERVER_GUIDE
from swarmpy.model.networking.route import EdgeSpec, ProxyProtocolSpec
from swarmpy.security.x509 import ROOT_LIFETIME_S, certificate_builder, load_root_key, new_key_pem
from swarmpy.util.addresses import is_private_address
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.edge import config, handover, option_rules
from swarmpy.worker.edge.admission import ADMISSION_MAPS
from swarmpy.worker.edge.config import Listener
from swarmpy.worker.edge.handover import Snapshot, Supervisor
from swarmpy.worker.edge.maps import MAP_NAMES
from swarmpy.worker.edge.port_holders import PortHolders
from swarmpy.worker.edge.runtime_api import HeldRuntimeApi

_NOBODY: Final = 65534
_USER_PATTERN: Final = re.compile(r"^ *uid (\d+)\n *gid (\d+)$", re.MULTILINE)
_FIRST_SOURCE_FILE: Final = "first-source"
_LISTENERS_FILE: Final = "listeners.json"


class ProcessSettings(NamedTuple):
    """The settings that only a new HAProxy process can change. Without listeners, it does not run."""

    listeners: list[Listener]
    large_headers: bool
    public_https_port: int = 0


class Publisher(NamedTuple):
    """A service that publishes, on this node, one of the ports that routes need.

    `is_diverting` is set if the service publishes the port in host mode. The kernel then forwards connections to the
    service's task, even if HAProxy is listening on the port.
    """

    service: str
    port: int
    is_diverting: bool = False


def choose_listeners(
    addresses: Sequence[str],
    settings: EdgeSpec | ProxyProtocolSpec,
    current: Sequence[Listener],
    probe: Callable[[Listener], int],
) -> tuple[list[Listener], dict[Listener, int]]:
    """Return the listeners to use, and the errno of each listener that cannot be bound.

    If a newly configured port is taken, HAProxy keeps listening on the old port.

    Args:
        current: the listeners that HAProxy has now.
        probe: returns the error number of an attempt to bind, or 0.
    """
    held = {(listener.address, listener.port) for listener in current}
    ports = {False: settings.http_port, True: settings.https_port}
    listeners, problems = [], {}
    for wanted in (Listener(address, port, tls) for tls, port in ports.items() for address in addresses):
        error = 0 if (wanted.address, wanted.port) in held else probe(wanted)
        if not error:
            listeners.append(wanted)
        elif error not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL) or wanted.address != "::":  # IPv6 may be off
            problems[wanted] = error
            same = (old for old in current if (old.address, old.tls) == (wanted.address, wanted.tls))
            listeners += [old for old in same if old.port not in ports.values()]
    return listeners, problems


def describe_bind_error(listener: Listener, error: int, flag_prefix: str, holder: str) -> str:
    """Return the message for a port that cannot be bound.

    For a port in use, the message names `holder` and omits the address, so it is the same for every address.
    """
    other = f"choose another port with `swarmpy swarm update {flag_prefix}-{listener.scheme}-port`"
    if error == errno.EADDRINUSE:
        return (
            f"cannot listen on port {listener.port}: address already in use by {holder}; remove that once its sites "
            f"have routes (see {SERVER_GUIDE}), or {other}"
        )
    fix = "run swarmpyd as root" if error == errno.EACCES else "check the addresses of the node"
    return (
        f"cannot listen on port {listener.port} of {listener.address}: {os.strerror(error).lower()}; {fix}, or {other}"
    )


def probe_listener(listener: Listener) -> int:
    """Try to bind a listener's port, and return the error number, or 0."""
    is_ipv6 = ":" in listener.address
    try:
        with socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if is_ipv6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.bind((listener.address, listener.port))
    except OSError as error:
        return error.errno or errno.EIO
    return 0


class HaproxyProcess:
    """Writes HAProxy's files under `run/`. swarmpyd runs HAProxy for as long as the configuration file exists.

    Args:
        addresses: the addresses to listen on.
        source: the node's address, from which HAProxy connects to tasks outside a mesh.
        find_program_error: returns why the installed HAProxy would not start, if it would not.
        proxy_protocol: this is the second HAProxy, which serves only the ports with the PROXY protocol.
    """

    def __init__(
        self,
        state_dir: Path,
        addresses: Sequence[str],
        supervisor: Supervisor,
        source: str = "",
        find_program_error: Callable[[], Awaitable[SwarmError | None]] | None = None,
        *,
        proxy_protocol: bool = False,
    ) -> None:
        self.supervisor, self._source, self._find_program_error = supervisor, source, find_program_error
        self._addresses, self._proxy_protocol = addresses, proxy_protocol
        self._config_path = state_dir / "run" / (haproxy.PROXY_PROTOCOL_CONFIG if proxy_protocol else haproxy.CONFIG)
        self._directory = self._config_path.parent
        self._user = _find_user(self._config_path)
        self._listeners = self._read_listeners()
        self._configured: ProcessSettings | None = None  # the settings of the HAProxy that swarmpyd is known to run
        self._successor: ProcessSettings | None = None  # the settings that await a replacement of the running process
        self._successor_directory = self._directory / haproxy.SUCCESSOR_DIRECTORY
        self._holders = PortHolders()
        self.closed_ports: list[int] = []  # the ports that the last `configure` could not open
        self.admin_socket = self._directory / config.ADMIN_SOCKET
        self.auth_socket = self._directory / config.JAIL_DIRECTORY / config.AUTH_SOCKET
        self.wake_socket = self._directory / config.JAIL_DIRECTORY / config.WAKE_SOCKET

    @property
    def is_listening(self) -> bool:
        return bool(self._listeners)

    @property
    def configured(self) -> ProcessSettings | None:
        """The settings with which HAProxy was last started, or None before the first `configure`."""
        return self._configured

    @property
    def replacement(self) -> ProcessSettings | None:
        """The settings with which HAProxy should be replaced, if they have changed or a user has asked for it."""
        return self._successor or (self._configured if self.is_requested else None)

    @property
    def is_requested(self) -> bool:
        return self.is_listening and (self._directory / haproxy.REPLACE_REQUEST).exists()

    def outside_addresses(self) -> list[str]:
        """Return this machine's addresses on which HAProxy listens, except private IPv4 ones (mostly bridges).

        Raises:
            OSError: the machine's addresses cannot be read.
        """
        return [
            address
            for address in lasting_addresses()
            if ":" in address or not is_private_address(address)
            if address in self._addresses or ("::" if ":" in address else "0.0.0.0") in self._addresses
        ]

    def create_directories(self) -> None:
        make_directory(self._directory, mode=0o700)
        make_directory(self.auth_socket.parent)
        self.auth_socket.parent.chmod(0o711)

    async def configure(self, settings: EdgeSpec | None, publishers: Sequence[Publisher] = ()) -> list[str]:
        """Have HAProxy run on the ports in `settings`, or stop it if that is None. Return the problems with ports.

        A running HAProxy keeps its settings until `replace` or `restart` is called.

        Raises:
            SwarmError: the files cannot be written, or swarmpyd is not running.
        """
        listeners: list[Listener] = []
        problems: dict[Listener, int] = {}
        public_https_port = 0
        if settings is not None and (settings.proxy_protocol.sources or not self._proxy_protocol):
            # While the node was stopped, another program may have taken a port, and HAProxy would never start.
            is_stopped = self._configured is None and not json_lines.is_listening(str(self.admin_socket))
            current = [] if is_stopped else self._listeners
            ports = settings.proxy_protocol if self._proxy_protocol else settings
            listeners, problems = choose_listeners(self._addresses, ports, current, probe_listener)
            public_https_port = settings.https_port if self._proxy_protocol else 0
            diverted = {publisher.port for publisher in publishers if publisher.is_diverting}
            problems |= {listener: errno.EADDRINUSE for listener in listeners if listener.port in diverted}
        self.closed_ports = sorted({listener.port for listener in problems})
        large_headers = settings is not None and settings.has_large_headers
        wanted = ProcessSettings(listeners, large_headers, public_https_port)
        if wanted == self._configured:
            self._successor = None
        elif listeners and self._is_running() and (wanted == self._successor or await self._differs(wanted)):
            self._successor = wanted
        else:
            await asyncio.to_thread(self._write_files, wanted)
            self._listeners = listeners
            await self.supervisor.sync()
            self._configured, self._successor = wanted, None
            with contextlib.suppress(OSError):  # on a read-only disk; a killed worker may have left private keys there
                await asyncio.to_thread(handover.delete_successor_files, self._successor_directory)
        return await self._describe_problems(problems, publishers)

    async def replace(self, settings: ProcessSettings, snapshot: Snapshot) -> tuple[int, HeldRuntimeApi]:
        """Hand over to a new process, and return the PID of the old one with a control connection to it.

        Raises:
            SwarmError: the old process keeps serving.
        """
        try:
            with contextlib.ExitStack() as on_failure:
                await self._require_program()
                pid = (await self.supervisor.step("status"))["pid"]
                old = await HeldRuntimeApi.connect(self.admin_socket)
                on_failure.callback(old.close)
                await self._hand_over(settings, snapshot)
                on_failure.pop_all()
        except (SwarmError, OSError) as error:
            message = f"cannot replace HAProxy, so the old process keeps serving: {error}"
            await self.supervisor.step("abandon", error=message)
            raise SwarmError(Code.UNAVAILABLE, message) from error
        self._set_running(settings)
        return pid, old

    async def restart(self, settings: ProcessSettings) -> None:
        """Stop an HAProxy that does not respond, and start an empty one. Raises SwarmError."""
        await self._require_program()
        await asyncio.to_thread(self._write_files, settings)
        await self.supervisor.step("restart")
        self._set_running(settings)

    def _set_running(self, settings: ProcessSettings) -> None:
        self._configured, self._successor = settings, None
        self._listeners = settings.listeners

    async def _hand_over(self, settings: ProcessSettings, snapshot: Snapshot) -> None:
        name, directory = handover.new_admin_socket(), self._successor_directory

        def render() -> dict[str, str]:
            # After a crash, swarmpyd starts an empty HAProxy from the staged files, and never one with outdated routes.
            staged = {file + haproxy.STAGED_SUFFIX: text for file, text in self._render_files(settings).items()}
            return staged | handover.loaded_files(self._render_files(settings, name), self._config_path.name, snapshot)

        async with handover.successor_files(directory, await asyncio.to_thread(render)):
            await handover.start_successor(self.supervisor, directory / name, f"../{config.ADMIN_SOCKET}")
            await self.supervisor.step("promote", admin_socket=name)

    def _is_running(self) -> bool:
        return self._config_path.exists() and json_lines.is_listening(str(self.admin_socket))

    async def _differs(self, settings: ProcessSettings) -> bool:
        return await asyncio.to_thread(lambda: self._config_path.read_text() != self._render_config(settings))

    async def _describe_problems(self, problems: Mapping[Listener, int], publishers: Sequence[Publisher]) -> list[str]:
        services, messages = {publisher.port: f"service {publisher.service}" for publisher in publishers}, []
        flag_prefix = "--route-proxy-protocol" if self._proxy_protocol else "--route"
        for listener, error in problems.items():
            holder = services.get(listener.port) or await self._holders.describe(listener.port)
            messages.append(describe_bind_error(listener, error, flag_prefix, holder))
        return list(dict.fromkeys(messages))

    async def _require_program(self) -> None:
        if self._find_program_error is not None and (error := await self._find_program_error()) is not None:
            raise error

    def _read_listeners(self) -> list[Listener]:
        try:
            return msgspec.json.decode((self._directory / _LISTENERS_FILE).read_bytes(), type=list[Listener])
        except (FileNotFoundError, msgspec.DecodeError):
            return []

    def _write_files(self, settings: ProcessSettings) -> None:
        if not settings.listeners:  # nothing is written, so that HAProxy stops on a full disk too
            self._config_path.unlink(missing_ok=True)
            (self._directory / _LISTENERS_FILE).unlink(missing_ok=True)
            return
        self.create_directories()
        if not (self._directory / _FIRST_SOURCE_FILE).exists():
            write_atomic(self._directory / _FIRST_SOURCE_FILE, self._source.encode(), durable=False)
        for name, text in self._render_files(settings).items():
            write_atomic(self._directory / name, text.encode(), durable=False)

    def _render_files(self, settings: ProcessSettings, admin_socket: str = config.ADMIN_SOCKET) -> dict[str, str]:
        """Return the files of an empty HAProxy by name, with the configuration last."""
        files = dict.fromkeys((config.CERTIFICATE_LIST, *(f"{name}.map" for name in (*MAP_NAMES, *ADMISSION_MAPS))), "")
        files[config.SCRIPT_FILE] = config.render_script(is_jailed=self._user is not None)
        files[option_rules.SCRIPT_FILE] = option_rules.render_script("" if self._user else config.JAIL_DIRECTORY)
        files[option_rules.LOGIN_CACHE_FILE] = ""
        files[config.PLACEHOLDER_FILE] = _new_placeholder_pem(time.time())
        files[_LISTENERS_FILE] = msgspec.json.encode(settings.listeners).decode()
        files[self._config_path.name] = self._render_config(settings, admin_socket)
        return files

    def _render_config(self, settings: ProcessSettings, admin_socket: str = config.ADMIN_SOCKET) -> str:
        text = config.render_config(
            settings.listeners,
            max_open_files=resource.getrlimit(resource.RLIMIT_NOFILE)[1],
            user=self._user,
            large_headers=settings.large_headers,
            public_https_port=settings.public_https_port,
            admin_socket=admin_socket,
        )
        # HAProxy cannot change the source address of its servers. So a new address adds a line to the configuration
        # file, and HAProxy is replaced.
        first_source = self._directory / _FIRST_SOURCE_FILE
        has_moved = first_source.exists() and first_source.read_text() != self._source
        return f"{text}# source {self._source}\n" if has_moved else text


def _new_placeholder_pem(now: float) -> str:
    """Return a self-signed certificate with its key. No client trusts it, but health checks and ACME CAs accept it."""
    key_pem = new_key_pem()
    key, name = (
        load_root_key(key_pem),
        x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, config.PLACEHOLDER_NAME)]),
    )
    certificate = certificate_builder(name, name, key.public_key(), 0.0, now + ROOT_LIFETIME_S).sign(
        key, hashes.SHA256()
    )
    return (certificate.public_bytes(serialization.Encoding.PEM) + key_pem).decode()


def _find_user(config_path: Path) -> tuple[int, int] | None:
    """Return the UID and GID that HAProxy should switch to, or None if this process is not root.

    These are the IDs of the `haproxy` user, or else of `nobody`. IDs in an existing configuration take precedence,
    because purging the haproxy package deletes the user, and changing the IDs would restart HAProxy.
    """
    if os.geteuid() != 0:
        return None
    if config_path.exists() and (configured := _USER_PATTERN.search(config_path.read_text())):
        return int(configured[1]), int(configured[2])
    try:
        user = pwd.getpwnam("haproxy")
    except KeyError:
        return _NOBODY, _NOBODY
    return user.pw_uid, user.pw_gid
