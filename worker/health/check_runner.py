"""One round of a task's health or readiness check, which may take more than one probe."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.workload.check_context import CheckContext
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import TIMED_OUT, ProbeResult


class CheckRunner:
    """Runs one check of one task, and makes sure that it tests what its author has meant.

    An HTTP check has the task's address as its host. Frameworks such as Django reject that, so the hosts of the
    service's routes are tried next, or else `localhost`. The one that passes is tried first from then on.

    A command such as `curl http://web:8000` reaches an old task during an update. So its first success counts only if
    the new task listens too.
    """

    def __init__(
        self,
        check: HealthCheckConfig,
        probe: Callable[[HealthCheckConfig], Awaitable[ProbeResult]],
        context: Callable[[], CheckContext | None],
    ) -> None:
        self._check, self._probe, self._context = check, probe, context
        self._passed: HealthCheckConfig | None = None

    async def run(self) -> ProbeResult:
        context = self._context() or CheckContext()
        if self._check.kind is HealthCheckKind.HTTP:
            return await self._try_hosts(context.origins or ("http://localhost",))
        result = await self._probe(self._check)
        if result.passed and self._passed is None:
            if self._check.argv and (problem := await self._listener_problem(context.previous_ports)):
                return ProbeResult(False, problem)
            self._passed = self._check
        return result

    async def _try_hosts(self, origins: Sequence[str]) -> ProbeResult:
        plain = self._check
        requests = (self._passed, plain) if self._passed else (plain, *(_for_origin(plain, text) for text in origins))
        results = []
        for request in dict.fromkeys(requests):
            result = await self._probe(request)
            if result.passed:
                self._passed = request
            elif request is not plain and result.http_status:
                result = replace(result, output=f"{result.output} (host {dict(request.headers)['Host']})")
            if not _may_reject_host(result):
                return result
            results.append(result)
        return replace(results[0], output="; ".join(dict.fromkeys(result.output for result in results)))

    async def _listener_problem(self, previous_ports: Sequence[int]) -> str:
        """Return a problem unless the task listens on a previous port that the command names or, if none, on any."""
        if not previous_ports:
            return ""
        numbers = re.findall(r"\d+", " ".join(self._check.argv))
        named = [port for port in previous_ports if str(port) in numbers]
        ports = tuple(HostPort(port, port) for port in named or previous_ports)
        found = await self._probe(HealthCheckConfig(HealthCheckKind.TCP, ports=ports, timeout_s=2.0, explain=True))
        # A program that binds its address on a network refuses the probe, but is among the listeners.
        listening = {listener.port for listener in found.listeners if not listener.is_loopback}
        if found.listening or listening.intersection(named or listening):
            return ""
        return (
            f"the check passes, but may have reached another task: this one does not listen on port {ports[0].port}, "
            "unlike the previous version; if that is intended, add --allow-regressions"
        )


def _for_origin(check: HealthCheckConfig, origin: str) -> HealthCheckConfig:
    scheme, _, host = origin.partition("://")
    return replace(check, headers=(("Host", host), ("X-Forwarded-Proto", scheme)))


def _may_reject_host(result: ProbeResult) -> bool:
    """Return whether a response is a 4xx, or the connection was closed, as nginx can do for an unknown host."""
    return 400 <= result.http_status < 500 or (result.is_unanswered and result.code != TIMED_OUT)
