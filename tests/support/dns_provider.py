"""A fake DNS provider, and a fake CA that looks for its challenges there."""

from __future__ import annotations

from collections.abc import Callable

from swarmpy.manager.certificates.acme_api import OrderProgress
from swarmpy.manager.certificates.dns_provider import DnsAction, DnsRequest
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.schedule import DAY_S
from swarmpy.security.server_certificates import new_internal_root
from swarmpy.util.clock import Clock
from tests.support.certificates import certificate_for_key


async def run_inline(work: Callable[[], object], _deadline_s: float) -> object:
    """Stands in for a thread, which would race with a fake clock."""
    return work()


class FakeDns:
    """A `DnsRunner`. It accepts the credentials in `tokens`, and a value takes `delay_s` to appear."""

    def __init__(self, clock: Clock) -> None:
        self.clock, self.delay_s, self.is_down = clock, 0.0, False
        self.tokens = {b"token"}
        self.public_by_wildcard: set[str] = set()
        self.values: dict[tuple[str, str], float] = {}
        self.actions: list[DnsAction] = []

    async def __call__(self, request: DnsRequest) -> str:
        key, action = (request.name, request.value), request.action
        self.actions.append(action)
        if action is DnsAction.LOCATE_IF_HARMLESS and request.name in self.public_by_wildcard:
            return ""
        if action in (DnsAction.LOCATE, DnsAction.LOCATE_IF_HARMLESS):
            name = f"_acme-challenge.{request.name.removeprefix('*.')}"
            return name if request.access.spec.contains(name) else ""
        if action is DnsAction.WAIT:
            remaining_s = max(0, self.values.get(key, 0) - self.clock.monotonic())
            await self.clock.sleep(min(request.timeout_s, remaining_s))
            if key not in self.values or remaining_s > request.timeout_s:  # by rounding, a sleep can end too early
                raise IssuanceError("the record is not on ns1", "wait", is_transient=True)
        elif self.is_down:
            raise IssuanceError("cannot reach the provider", "check that it is up", is_transient=True)
        elif request.access.credentials not in self.tokens:
            raise IssuanceError("status 401", "update the secret")
        elif action is DnsAction.ADD:
            self.values.setdefault(key, self.clock.monotonic() + self.delay_s)
        elif action is DnsAction.REMOVE:
            self.values.pop(key, None)
        return ""

    def shows(self, name: str, value: str, lag_s: float = 0.0) -> bool:
        return self.values.get((name, value), float("inf")) + lag_s <= self.clock.monotonic()


class FakeCa:
    """Has an entry in `orders` for each order's host, and one in `missed` for each validation that found no value."""

    def __init__(self, clock: Clock, dns: FakeDns) -> None:
        self.clock, self.dns, self.root = clock, dns, new_internal_root("ca", clock.now())
        self.orders: list[str] = []
        self.missed: list[str] = []
        self.refused: set[str] = set()
        self.unreachable: set[str] = set()
        self.lag_s = 0.0  # how much later than the managers it sees a value

    def connect(self, *_: object) -> _Client:
        return _Client(self)


class _Client:
    def __init__(self, ca: FakeCa) -> None:
        self._ca, self._uses_dns = ca, False

    def log_in(self, account_url):
        return "account"

    def find_order(self, host):
        return ""

    def place_order(self, host, replaced_pem):
        if host in self._ca.refused:
            raise IssuanceError("CAA forbids it", "allow this CA")
        self._ca.orders.append(host)
        return f"order/{len(self._ca.orders)}"

    def use_dns_challenge(self, url):
        self._uses_dns = True
        return f"value-of-{url}"

    def advance_order(self, url, host, key_pem):
        ca, name = self._ca, f"_acme-challenge.{host.removeprefix('*.')}"
        if not self._uses_dns and host in ca.unreachable:
            raise IssuanceError("no response on port 80", "check DNS", ends_order=True, is_unreachable=True)
        if self._uses_dns and not ca.dns.shows(name, f"value-of-{url}", ca.lag_s):
            ca.missed.append(host)
            raise IssuanceError("no TXT record", "check the zone", ends_order=True)
        return OrderProgress(chain_pem=certificate_for_key(ca.root, key_pem, host, ca.clock.now(), 90 * DAY_S))

    def renewal_window(self, chain_pem):
        return None

    def close(self):
        pass
