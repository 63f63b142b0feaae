"""Requests to the DNS provider and to name servers. Each runs in a child process, `dns_child`.

The provider library has no timeouts, but a process can be killed. A child process also keeps the DNS libraries out of
the manager's memory.
"""

from __future__ import annotations

import enum
import math
import os
import re
from collections.abc import Callable, Coroutine
from subprocess import DEVNULL
from typing import Any, Final, TypeAlias

import msgspec

from swarmpy.daemon.settings import ISOLATED_PYTHON
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.model.networking.route import AcmeDnsSpec
from swarmpy.security.tls_client import fallback_bundle
from swarmpy.util.aio.processes import run_process

CHECK_PROVIDER: Final = "check that the DNS provider is up, and that every manager can reach it"
_INHERITED: Final = re.compile(r"SSL_CERT_(FILE|DIR)|REQUESTS_CA_BUNDLE|(HTTPS?|NO)_PROXY", re.IGNORECASE)
_NO_SUFFIX_LIST: Final = dict.fromkeys(
    ("TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS", "TLDEXTRACT_CACHE", "TLDEXTRACT_CACHE_PATH"), ""
)
"""Environment variables that keep dns-lexicon from downloading and caching the public suffix list.

The list only serves to guess the DNS zone, and the zone is already configured.
"""


class DnsAction(enum.Enum):
    """What to do with `DnsRequest.name`. Adding and removing affect one TXT value, and can be repeated.

    LOCATE: return the name in the zone at which this host's challenge is answered, or "" if there is none.
    LOCATE_IF_HARMLESS: like LOCATE, but also return "" if a record at that name would stop the host from resolving.
    WAIT: return once the zone's name servers have the value.
    TEST: find the name servers, add the value and remove it.
    """

    LOCATE = "locate"
    LOCATE_IF_HARMLESS = "locate-if-harmless"
    ADD = "add"
    WAIT = "wait"
    REMOVE = "remove"
    TEST = "test"


class DnsAccess(msgspec.Struct, frozen=True):
    """The cluster's DNS provider settings, and the credentials from the secret that they name."""

    spec: AcmeDnsSpec
    credentials: bytes

    def __repr__(self) -> str:
        return f"DnsAccess({self.spec!r})"

    @property
    def test_name(self) -> str:
        """The name of test records. No ACME order uses this name, so a test cannot disturb an order."""
        return f"_acme-challenge.swarmpy-test.{self.spec.zone}"


class DnsRequest(msgspec.Struct, frozen=True):
    access: DnsAccess
    action: DnsAction
    name: str
    value: str = ""
    timeout_s: float = 60.0


class DnsResponse(msgspec.Struct, frozen=True):
    """The result of a request or, if `problem` is set, the parts of its `IssuanceError`."""

    result: str = ""
    problem: str = ""
    fix: str = ""
    is_transient: bool = False


DnsRunner: TypeAlias = Callable[[DnsRequest], Coroutine[Any, Any, str]]
"""Returns the result of a request, or raises IssuanceError."""


def child_environment() -> dict[str, str]:
    environment = {name: value for name, value in os.environ.items() if _INHERITED.fullmatch(name)}
    if bundle := fallback_bundle():  # the providers that use XML-RPC rely on OpenSSL's default roots
        environment["SSL_CERT_FILE"] = bundle
    return environment | _NO_SUFFIX_LIST


async def run_in_child(request: DnsRequest) -> str:
    """Run a request in a child process; this implements `DnsRunner`.

    The request goes through a pipe, and the child's log is discarded, because both may contain credentials.
    """
    command = (*ISOLATED_PYTHON, "-m", "swarmpy.manager.certificates.dns_child", str(math.ceil(request.timeout_s) + 1))
    environment = child_environment()
    encoded, fix = msgspec.msgpack.encode(request), "check the leader's memory and its installation of swarmpy"
    try:
        child = await run_process(*command, timeout_s=request.timeout_s, stdin=encoded, stderr=DEVNULL, env=environment)
    except TimeoutError as error:
        problem = f"the DNS provider or the name servers did not respond within {request.timeout_s:g} s"
        raise IssuanceError(problem, CHECK_PROVIDER, is_transient=True) from error
    except OSError as error:
        raise IssuanceError(f"cannot start the process for DNS requests: {error}", fix, is_transient=True) from error
    if child.returncode:
        problem = f"the process for DNS requests exited with status {child.returncode}"
        raise IssuanceError(problem, fix, is_transient=True)
    response = msgspec.msgpack.decode(child.stdout, type=DnsResponse)
    if response.problem:
        raise IssuanceError(response.problem, response.fix, is_transient=response.is_transient)
    return response.result
