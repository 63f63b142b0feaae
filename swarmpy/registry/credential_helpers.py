"""Docker credential helpers: `docker-credential-NAME` programs that keep passwords in a secure store."""

from __future__ import annotations

import json
from dataclasses import dataclass
from subprocess import DEVNULL
from typing import Final

from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.registry.credentials import Credentials
from swarmpy.util.aio.processes import run_process

NOT_FOUND_MESSAGE: Final = "credentials not found"
TOKEN_USER: Final = "<token>"
"""The username under which helpers store identity tokens."""
MAX_OUTPUT_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class CredentialHelper:
    """A credential helper. `name` is the suffix after `docker-credential-`; `deadline_s` is the timeout per call."""

    name: str
    deadline_s: float = 30.0

    @property
    def program(self) -> str:
        return f"docker-credential-{self.name}"

    async def get(self, server: str) -> Credentials | None:
        """Return the helper's credentials for a server, or None if it has none.

        Raises:
            SwarmError: if the helper is missing, fails, or returns invalid output.
        """
        status, output = await self._run("get", server.encode())
        if status != 0:
            if NOT_FOUND_MESSAGE in output.lower():
                return None
            raise self._error("get", output)
        try:
            document = json.loads(output)
            username, secret = str(document["Username"] or ""), str(document["Secret"] or "")
        except (ValueError, KeyError, TypeError) as error:
            raise SwarmError(Code.CORRUPT, f"{self.program} did not return a username and a secret") from error
        return Credentials(identity_token=secret) if username == TOKEN_USER else Credentials(username, secret)

    async def store(self, server: str, credentials: Credentials) -> None:
        """Save credentials for a server."""
        token = credentials.identity_token
        user, secret = (TOKEN_USER, token) if token else (credentials.username, credentials.password)
        request = json.dumps({"ServerURL": server, "Username": user, "Secret": secret})
        status, output = await self._run("store", request.encode())
        if status != 0:
            raise self._error("store", output)

    async def erase(self, server: str) -> None:
        """Remove a server's credentials. It is not an error if there are none."""
        status, output = await self._run("erase", server.encode())
        if status != 0 and NOT_FOUND_MESSAGE not in output.lower():
            raise self._error("erase", output)

    async def _run(self, verb: str, request: bytes) -> tuple[int, str]:
        if not self.name.replace("-", "").replace("_", "").replace(".", "").isalnum():
            raise invalid(f"invalid credential helper name {self.name!r} in Docker's configuration")
        try:
            # With a new session, a timeout also kills the children of a helper that is a shell script.
            done = await run_process(
                self.program, verb, timeout_s=self.deadline_s, stdin=request, stderr=DEVNULL, start_new_session=True
            )
        except TimeoutError as error:
            message = f"{self.program} {verb} timed out after {self.deadline_s:g} s"
            raise SwarmError(Code.DEADLINE_EXCEEDED, message) from error
        except FileNotFoundError as error:
            hint = "install it, or remove it from credsStore and credHelpers"
            raise not_found(f"Docker's configuration names {self.program}, which is not in PATH: {hint}") from error
        except OSError as error:
            raise SwarmError(Code.FAILED_PRECONDITION, f"cannot run {self.program}: {error.strerror}") from error
        return done.returncode, done.stdout[:MAX_OUTPUT_BYTES].decode(errors="replace").strip()

    def _error(self, verb: str, output: str) -> SwarmError:
        detail = output.splitlines()[0][:200] if output else "no output"
        return SwarmError(Code.FAILED_PRECONDITION, f"{self.program} {verb} failed: {detail}")
