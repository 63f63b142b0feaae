"""Certificate requests in a short-lived subprocess, `python -m swarmpy.worker.membership.certificate_process`.

The cryptography library takes 13 MB for the life of a process, but a worker needs it for a few milliseconds every few
months. The task host starts the subprocess because a process that uses gRPC must not fork. The request is passed in an
environment variable and the result on standard output, since both contain secrets that must not be written to disk.
"""

from __future__ import annotations

import asyncio
import base64
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.daemon.settings import ISOLATED_PYTHON
from swarmpy.errors import Code, SwarmError
from swarmpy.model.base import Model
from swarmpy.model.states import Availability, NodeRole
from swarmpy.security.identity import Identity
from swarmpy.util.addresses import Address
from swarmpy.util.aio.workarounds import backport_timeout_fix
from swarmpy.util.clock import SystemClock
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.join import JoinResult, request_join
from swarmpy.worker.membership.renewal import request_renewal
from swarmpy.worker.taskhost.client import ExecRequest, TaskHostClient
from swarmpy.worker.taskhost.client import socket_path as task_host_socket

DEADLINE_S: Final = 60.0
MAX_OUTPUT_BYTES: Final = 128 * 1024
REQUEST_ENV_VAR: Final = "SWARMPY_CERTIFICATE_REQUEST"


class CertificateRequest(Model, frozen=True):
    """A request for a node certificate, either to join a cluster or to renew an identity.

    A join sets the fields from `address` to `request_id`, and `mesh_problem`. A renewal sets `renew`. `own_manager` is
    the local socket of the node's manager, or empty if the node has no manager.
    """

    address: str = ""
    port: int = 0
    token: str = ""
    hostname: str = ""
    availability: Availability = Availability.ACTIVE
    request_id: str = ""
    renew: Identity | None = None
    own_manager: str = ""
    mesh_problem: str = ""


class CertificateResult(Model, frozen=True):
    """The subprocess's result: a join result, a renewed identity, or an error's code, message and retryability."""

    admission: JoinResult | None = None
    identity: Identity | None = None
    code: str = ""
    message: str = ""
    retryable: bool = False


class CertificateRequestSubprocess:
    """Requests this node's certificates in a subprocess started by the task host."""

    def __init__(self, node_env: NodeEnvironment) -> None:
        self._node_env = node_env

    async def join(
        self,
        address: Address,
        token: str,
        *,
        hostname: str,
        availability: Availability,
        request_id: str,
        mesh_problem: str = "",
    ) -> JoinResult:
        """Run `request_join` in the subprocess and re-raise its errors."""
        request = CertificateRequest(
            address=address.host,
            port=address.port,
            token=token,
            hostname=hostname,
            availability=availability,
            request_id=request_id,
            mesh_problem=mesh_problem,
        )
        outcome = await self._send(request)
        assert outcome.admission is not None, "a successful result must contain the admission"
        return outcome.admission

    async def renew(self, identity: Identity) -> Identity:
        """Run `request_renewal` in the subprocess and re-raise its errors."""
        own_manager = str(self._node_env.control_socket) if identity.role is NodeRole.MANAGER else ""
        outcome = await self._send(CertificateRequest(renew=identity, own_manager=own_manager))
        assert outcome.identity is not None, "a successful result must contain the identity"
        return outcome.identity

    async def _send(self, request: CertificateRequest) -> CertificateResult:
        packed = base64.b64encode(msgspec.msgpack.encode(request)).decode()
        output = await self._run({**os.environ, REQUEST_ENV_VAR: packed})
        try:
            outcome = msgspec.msgpack.decode(base64.b64decode(output), type=CertificateResult)
        except (ValueError, msgspec.DecodeError) as error:
            raise SwarmError(Code.INTERNAL, "the certificate request subprocess returned no result") from error
        if outcome.code:
            raise SwarmError(Code(outcome.code), outcome.message, retryable=outcome.retryable)
        return outcome

    async def _run(self, env: Mapping[str, str]) -> str:
        """Run the subprocess and return the last line of its output."""
        host = await TaskHostClient.connect(task_host_socket(self._node_env.state_dir), lambda _exit: None)
        try:
            request = ExecRequest(
                argv=(*ISOLATED_PYTHON, "-m", "swarmpy.short_process", __name__),
                timeout_s=DEADLINE_S,
                env=env,
                max_output=MAX_OUTPUT_BYTES,
            )
            result = await host.exec(request)
        finally:
            await host.close()
        last = result.output.strip().rpartition("\n")[2]
        if result.exit_code:
            raise SwarmError(Code.INTERNAL, f"the certificate request subprocess failed: {last}")
        return last


async def run(request: CertificateRequest) -> CertificateResult:
    """Execute a request. A `SwarmError` is returned in the result instead of being raised."""
    try:
        if request.renew is not None:
            own_manager = Path(request.own_manager) if request.own_manager else None
            return CertificateResult(identity=await request_renewal(request.renew, SystemClock(), own_manager))
        admission = await request_join(
            Address(request.address, request.port),
            request.token,
            hostname=request.hostname,
            availability=request.availability,
            request_id=request.request_id,
            mesh_problem=request.mesh_problem,
        )
        return CertificateResult(admission=admission)
    except SwarmError as error:
        return CertificateResult(code=error.code.value, message=error.message, retryable=error.retryable)


def main() -> None:
    packed = os.environ.pop(REQUEST_ENV_VAR)
    request = msgspec.msgpack.decode(base64.b64decode(packed), type=CertificateRequest)
    backport_timeout_fix()
    outcome = asyncio.run(run(request))
    # The result must be the last line. Silence stderr, which shares the pipe and which gRPC threads may still write to.
    sys.stderr.flush()
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
    sys.stdout.write(f"\n{base64.b64encode(msgspec.msgpack.encode(outcome)).decode()}\n")


if __name__ == "__main__":
    main()
