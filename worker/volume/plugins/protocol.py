"""Client for Docker's volume plugin protocol: one JSON POST per call, with errors in the `Err` field.

Timeouts and retries match Docker's own client, since plugins are written against it.
"""

from __future__ import annotations

import http.client
import socket
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import msgspec
import tenacity

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.clock import Clock
from swarmpy.worker.volume.callbacks import VolumeChangeCallback, ignore_change
from swarmpy.worker.volume.plugins.discovery import PluginAddress
from swarmpy.worker.volume.plugins.volume import PluginVolume, normalize_go_keys

DEFAULT_TIMEOUT_S: Final = 60.0
LONG_TIMEOUT_S: Final = 120.0
"""Timeout for Create and Mount, which may have to provision storage."""
RETRY_TIMEOUT_S: Final = 30.0
"""How long to keep retrying an unreachable plugin."""
QUERY_TIMEOUT_S: Final = 5.0
"""Timeout for calls that go to all plugins while a user waits."""
ACTIVATE_TIMEOUT_S: Final = 2.0
"""Timeout for the Plugin.Activate handshake, made when the node lists its drivers."""

_QUICK_CALL: Final = {"within_s": QUERY_TIMEOUT_S, "tries_s": 0.0}
_MEDIA_TYPE: Final = "application/vnd.docker.plugins.v1.2+json"
_MAX_RESPONSE_BYTES: Final = 16 << 20


class _Connection(http.client.HTTPConnection):
    """An HTTP connection to a plugin, over a Unix socket, TCP or TLS."""

    def __init__(self, address: PluginAddress, timeout_s: float) -> None:
        super().__init__(address.host or "plugin", address.port or None, timeout=timeout_s)
        self._address = address

    def connect(self) -> None:
        if self._address.host:
            super().connect()
            if self._address.certificates is not None:
                context = self._address.certificates.context()
                self.sock = context.wrap_socket(self.sock, server_hostname=self._address.host)
            return
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._address.path)


class VolumePlugin:
    """Client for one volume plugin."""

    def __init__(
        self, name: str, address: PluginAddress, clock: Clock, changed: VolumeChangeCallback = ignore_change
    ) -> None:
        self.name = name
        self._on_change = changed
        self._address = address
        self._clock = clock
        self._interfaces: tuple[str, ...] = ()
        self._is_global: bool | None = None

    async def implements(self) -> tuple[str, ...]:
        """Return the interfaces that the plugin implements (cached), or () if it does not respond in time."""
        if not self._interfaces:
            try:
                value = (await self._request("Plugin.Activate", {}, ACTIVATE_TIMEOUT_S)).get("implements")
            except (OSError, SwarmError):
                return ()
            self._interfaces = tuple(map(str, value)) if isinstance(value, list) else ()
        return self._interfaces

    async def create(self, volume: str, options: Mapping[str, str]) -> None:
        await self._call("Create", {"Name": volume, "Opts": dict(options)}, LONG_TIMEOUT_S)
        self._on_change("create", volume, self.name)

    async def remove(self, volume: str) -> None:
        await self._call("Remove", {"Name": volume})
        self._on_change("destroy", volume, self.name)

    async def mount(self, volume: str, user: str) -> str:
        """Mount a volume and return the mount point. `user` is the caller ID sent to the plugin."""
        response = await self._call("Mount", {"Name": volume, "ID": user}, LONG_TIMEOUT_S)
        mount_point = str(response.get("mountpoint") or "")
        if not mount_point.startswith("/"):
            raise precondition(f"the volume driver {self.name} did not return a mount point for {volume}")
        return mount_point

    async def unmount(self, volume: str, user: str) -> None:
        """Release the mount that `mount` made for this caller ID."""
        await self._call("Unmount", {"Name": volume, "ID": user})

    async def get(self, volume: str, *, briefly: bool = False) -> PluginVolume | None:
        """Return a volume, or None if the plugin reports an error, which is how it signals a missing volume.

        Args:
            briefly: use a short timeout and no retries.
        """
        try:
            response = await self._call("Get", {"Name": volume}, **(_QUICK_CALL if briefly else {}))
        except SwarmError as error:
            if error.code is Code.FAILED_PRECONDITION:
                return None
            raise
        return _parse_volume(response["volume"]) if response.get("volume") else None

    async def list(self) -> list[PluginVolume]:
        """Return all the plugin's volumes, using a short timeout and no retries."""
        return [_parse_volume(row) for row in (await self._call("List", {}, **_QUICK_CALL)).get("volumes") or []]

    async def is_global(self) -> bool:
        """Return whether the plugin's scope is global (cached). False if it does not implement Capabilities."""
        if self._is_global is None:
            try:
                value = (await self._call("Capabilities", {})).get("capabilities")
            except SwarmError as error:
                if error.code is not Code.FAILED_PRECONDITION:
                    raise
                value = None
            self._is_global = isinstance(value, dict) and str(normalize_go_keys(value).get("scope")).lower() == "global"
        return self._is_global

    async def _call(
        self,
        method: str,
        body: Mapping[str, object],
        within_s: float = DEFAULT_TIMEOUT_S,
        tries_s: float = RETRY_TIMEOUT_S,
    ) -> dict[str, Any]:
        """Call a `VolumeDriver` method and return the response, with its keys in lower case.

        Raises:
            SwarmError: FAILED_PRECONDITION if the plugin reports an error; UNAVAILABLE if it is unreachable or times
                out.
        """
        deadline_s = self._clock.monotonic() + tries_s
        retrying = tenacity.AsyncRetrying(
            retry=tenacity.retry_if_exception_type(OSError) & tenacity.retry_if_not_exception_type(TimeoutError),
            wait=tenacity.wait_exponential(),
            stop=lambda state: self._clock.monotonic() + state.upcoming_sleep >= deadline_s,
            sleep=self._clock.sleep,
            reraise=True,
        )
        try:
            return await retrying(self._request, f"VolumeDriver.{method}", body, within_s)
        except TimeoutError as error:
            message = f"the volume driver {self.name} did not respond to {method} within {within_s:g} s"
            raise SwarmError(Code.UNAVAILABLE, message) from error
        except OSError as error:
            message = f"the volume driver {self.name} cannot be reached: {error.strerror or error}"
            raise SwarmError(Code.UNAVAILABLE, message) from error

    async def _request(self, method: str, body: Mapping[str, object], within_s: float) -> dict[str, Any]:
        status, data = await run_in_dedicated_thread(partial(self._post, method, body, within_s), within_s)
        try:
            response = msgspec.json.decode(data or b"{}")
        except msgspec.DecodeError:
            response = None
        if not isinstance(response, dict):
            response = {"Err": data.decode("utf-8", "replace").strip() or "the response is not JSON"}
        response = normalize_go_keys(response)
        problem = response.get("err") or ("" if status == http.client.OK else f"{method} returned status {status}")
        if problem:
            raise precondition(f"the volume driver {self.name} reported an error: {problem}")
        return response

    def _post(self, method: str, body: Mapping[str, object], timeout_s: float) -> tuple[int, bytes]:
        """Send a blocking POST and return the response status and body. Raises OSError."""
        connection = _Connection(self._address, timeout_s)
        prefix = self._address.path if self._address.host else ""
        try:
            connection.request("POST", f"{prefix}/{method}", msgspec.json.encode(body), {"Accept": _MEDIA_TYPE})
            response = connection.getresponse()
            return response.status, response.read(_MAX_RESPONSE_BYTES)
        except http.client.HTTPException as error:
            raise ConnectionError(f"the response is not valid HTTP: {error!r}") from error
        finally:
            connection.close()


def _parse_volume(found: object) -> PluginVolume:
    try:
        return msgspec.convert(
            normalize_go_keys(found) if isinstance(found, dict) else found, PluginVolume, strict=False
        )
    except msgspec.ValidationError as error:
        raise precondition(f"a volume driver returned an invalid volume description: {error}") from error
