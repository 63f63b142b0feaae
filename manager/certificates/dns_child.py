"""The process that serves one `DnsRequest`: it reads the request from standard input and writes a `DnsResponse`.

Its argument is the number of seconds after which it dies, even if the manager is no longer there to kill it.
"""

from __future__ import annotations

import contextlib
import signal
import sys
from typing import Final

import msgspec

from swarmpy.manager.certificates.dns_credentials import parse_credentials
from swarmpy.manager.certificates.dns_lookups import Zone
from swarmpy.manager.certificates.dns_provider import DnsAction, DnsRequest, DnsResponse
from swarmpy.manager.certificates.errors import IssuanceError

_LAST_POLL_S: Final = 30.0
"""The time reserved at the end of a wait for the last queries, so that the error can name the servers that lag."""


def serve(request: DnsRequest) -> str:
    spec, action, name, value = request.access.spec, request.action, request.name, request.value
    credentials = parse_credentials(request.access.credentials, spec.secret)
    zone = Zone(spec, credentials.name_servers)
    if action is DnsAction.LOCATE:
        return zone.locate(name)
    if action is DnsAction.LOCATE_IF_HARMLESS:
        return "" if zone.is_public_by_wildcard(name) else zone.locate(name)
    if action is DnsAction.WAIT:
        zone.wait_for(name, value, request.timeout_s - _LAST_POLL_S)
        return ""

    from swarmpy.manager.certificates.dns_lexicon import Provider  # slow to import

    provider = Provider(spec, credentials.options)
    if action is DnsAction.TEST:
        zone.check()
    if action is not DnsAction.REMOVE:
        provider.add(name, value)
    if action is not DnsAction.ADD:
        provider.remove(name, value)
    return ""


def main() -> None:
    signal.alarm(int(sys.argv[1]))
    request = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=DnsRequest)
    try:
        with contextlib.redirect_stdout(sys.stderr):  # some providers print, which would corrupt the response
            response = DnsResponse(serve(request))
    except IssuanceError as error:
        response = DnsResponse(problem=error.problem, fix=error.fix, is_transient=error.is_transient)
    sys.stdout.buffer.write(msgspec.msgpack.encode(response))


if __name__ == "__main__":
    main()
