"""One round of a task's health or readiness check, which may take more than one probe."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.workload.check_context import CheckContext
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import TIMED_OUT, ProbeResult
from swarmpy.worker.health.programs import blocking_program, find_alternatives, lookup_command


class CheckRunner:
    """Runs one check of one task, and makes sure that it tests what its author has meant.

    An HTTP check has the task's address as its host. Frameworks such as Django reject that, so the hosts of the
    service's routes are tried next, or else `localhost`. The one that passes is tried first from then on.

    A command such as `curl http://web:8000` reaches an old task during an update. So its first success counts only if
    the new task listens too.

    When a service task's command fails, its programs are looked up in the task. If they exist, that is not repeated
    until the check has passed.
    """

    def __init__(
        self,
        check: HealthCheckConfig,
        probe: Callable[[HealthCheckConfig], Awaitable[ProbeResult]],
        context: Callable[[], CheckContext | None],
    ) -> None:
        self._check, self._probe, self._context = check, probe, context
        self._passed: HealthCheckConfig | None = None
        self._has_programs = False

    async def run(self) -> ProbeResult:
        context = self._context() or CheckContext()
        if self._check.kind is HealthCheckKind.HTTP:
            return await self._try_hosts(context.origins or ("http://localhost",))
        result = await self._probe(self._check)
        if result.passed:
            self._has_programs = False
        elif self._check.argv and self._context() and (program := await self._find_missing_program(result)):
            return replace(result, output=_describe_missing(program), missing_program=program)
        if result.passed and self._passed is None:
            if self._check.argv and (problem := await self._listener_problem(context.previous_ports)):
                return ProbeResult(False, problem)
            self._passed = self._check
        return result

    async def _find_missing_program(self, failed: ProbeResult) -> str:
        if failed.missing_program or failed.code == TIMED_OUT or (self._has_programs and failed.code is not None):
            return failed.missing_program
        argv = self._check.argv
        alternatives = [[argv[0]]] if failed.code is None else find_alternatives(argv)
        if not (command := lookup_command(argv, alternatives)):
            return ""
        found = await self._probe(replace(self._check, argv=command))
        program = blocking_program(alternatives, found.output.splitlines()) if found.passed else ""
        self._has_programs = found.passed and failed.code is not None and not program
        return program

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


def _describe_missing(program: str) -> str:
    return (
        f"the check cannot run, because the program {program!r} is missing or not executable; add it to the image, or "
        'use a check that needs no program: `test: [HTTP, ":PORT/PATH"]` in a stack file, or --health-http'
    )


def _for_origin(check: HealthCheckConfig, origin: str) -> HealthCheckConfig:
    scheme, _, host = origin.partition("://")
    return replace(check, headers=(("Host", host), ("X-Forwarded-Proto", scheme)))


def _may_reject_host(result: ProbeResult) -> bool:
    """Return whether a response is a 4xx, or the connection was closed, as nginx can do for an unknown host."""
    return 400 <= result.http_status < 500 or (result.is_unanswered and result.code != TIMED_OUT)
