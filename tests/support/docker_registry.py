"""Debian's docker-registry on a free loopback port, with or without a password."""

from __future__ import annotations

import http.client
import shutil
import subprocess
import tempfile
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from scripts.cluster import NodeLocation, blocking_until
from swarmpy.registry.credentials import Credentials
from swarmpy.worker.machine.namespace import open_in
from tests.support.ports import free_port

USER: Final = Credentials("anna", "secret")
HTPASSWD: Final = "anna:$2b$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a\n"
"""`USER` with a bcrypt hash, the only kind that the registry accepts."""
_LOOPBACK: Final = NodeLocation("127.0.0.1")


class DockerRegistry:
    """A registry process. Leaving the context stops it and deletes its data. Port 0 picks a free port.

    `location` puts it on a simulated host instead of the loopback address.
    """

    def __init__(self, *, password: bool = False, port: int = 0, location: NodeLocation = _LOOPBACK) -> None:
        self._location = location
        self._password = password
        self._port = port
        self._directory = Path()
        self._process: subprocess.Popen[bytes] | None = None
        self.host = ""

    @property
    def url(self) -> str:
        return f"http://{self.host}"

    @property
    def storage(self) -> Path:
        """The directory with `blobs` and `repositories`."""
        return self._directory / "data/docker/registry/v2"

    def __enter__(self) -> Self:
        self._directory = Path(tempfile.mkdtemp(prefix="registry-"))
        self.host = f"{self._location.address}:{self._port or free_port()}"
        (self._directory / "htpasswd").write_text(HTPASSWD)
        auth = f"auth: {{htpasswd: {{realm: tests, path: {self._directory}/htpasswd}}}}\n" if self._password else ""
        config = self._directory / "config.yml"
        config.write_text(
            "version: 0.1\nlog: {level: error, accesslog: {disabled: true}}\n"
            f"storage: {{filesystem: {{rootdirectory: {self._directory}/data}}, delete: {{enabled: true}}}}\n"
            f"http: {{addr: '{self.host}', secret: tests}}\n{auth}"
        )
        with (self._directory / "log").open("wb") as log:
            self._process = subprocess.Popen(
                [*self._location.nsenter, "docker-registry", "serve", str(config)], stdout=log, stderr=log
            )
        blocking_until(lambda: open_in(self._location.netns, self._is_responding), what="docker-registry answers")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        shutil.rmtree(self._directory)

    def _is_responding(self) -> bool:
        connection = http.client.HTTPConnection(self.host, timeout=1.0)
        try:
            connection.request("GET", "/v2/")
            return connection.getresponse().status in (200, 401)
        except OSError:
            return False
        finally:
            connection.close()
