"""The cases of `make apps PART=health`: stacks whose health checks fail, and what is measured in each."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import signal
import time
from dataclasses import dataclass
from typing import Any, Final

from scripts.apps.health_stack import Figure, HealthStack, Services, Step
from scripts.apps.shell import ExitError

_CHECK: Final = {"interval": "5s", "timeout": "5s", "retries": 3}
_RECOVERY_S: Final = 75
"""Five times as long as the checks allow."""
_MAX_ABSENCE_S: Final = 180.0
_MAX_DELAY_S: Final = 5.0
_MAX_ISSUE_DELAY_S: Final = 60.0
_POLL_INTERVAL_S: Final = 5.0
_RESTART_POLICIES: Final = ("no", "on-failure:3", "always", "unless-stopped")


@dataclass(frozen=True)
class HealthCase:
    """A stack, and the steps that measure it once it serves. `after_reboot` runs when all cases have ended."""

    name: str
    services: Services
    measure: Step
    after_reboot: Step | None = None
    runs_under_compose: bool = True


def _service(image: str, ports: str, check: str, **timing: str) -> dict[str, Any]:
    return {"image": image, "restart": "always", "ports": [ports], "healthcheck": {"test": check, **_CHECK, **timing}}


def _web(port: int, url: str = "localhost:8000/", **keys: object) -> dict[str, Any]:
    return _service("acme/site", f"{port}:8000", f"curl -fsS http://{url}") | keys


def _postgres(port: int, check: str = "pg_isready -h localhost", **timing: str) -> dict[str, Any]:
    keys = {"environment": ["POSTGRES_HOST_AUTH_METHOD=trust"], "volumes": ["data:/var/lib/postgresql/data"]}
    return _service("postgres:15", f"{port}:5432", check, **timing) | keys


def _mariadb(port: int) -> dict[str, Any]:
    return _service("mariadb:10", f"{port}:3306", "mariadb-admin ping -h 127.0.0.1") | {
        "volumes": ["data:/var/lib/mysql"]
    }


def _slow_recovery(command: str, pid_file: str) -> dict[str, Any]:
    """Return the keys that delay every start after a crash. Replaying a long log would take a varying time."""
    script = f'if test -e {pid_file}; then sleep {_RECOVERY_S}; fi; exec /entrypoint.sh "$$@"'
    return {"entrypoint": ["sh", "-c", script, "sh"], "command": command}


async def _crash_database(stack: HealthStack) -> None:
    crashed_s = await stack.send_signal(signal.SIGKILL)
    await asyncio.sleep(2 * _POLL_INTERVAL_S)
    recovering = await stack.containers()
    stack.figures["seconds until it serves"] = Figure(
        await stack.served_at("db") - crashed_s, _MAX_DELAY_S, is_relative=True
    )
    stack.figures["killed while it recovers"] = Figure(len({*recovering} - {*await stack.containers()}), 0)


async def _slow_down_check(stack: HealthStack) -> None:
    async with stack.traffic("db") as queries:
        await stack.query("CREATE TABLE busy ()")
        started_s, reported_s = time.monotonic(), math.inf
        while time.monotonic() < started_s + stack.outage_s:
            await asyncio.sleep(_POLL_INTERVAL_S)
            if reported_s == math.inf and await stack.engine.has_issue(stack.shell):
                reported_s = time.monotonic()
    stack.figures["failed queries"] = Figure(queries.failures, 0)
    stack.figures["seconds until an issue"] = Figure(reported_s - started_s, _MAX_ISSUE_DELAY_S)


async def _stop_database(stack: HealthStack) -> None:
    sites = [name for name in stack.services if name != "db"]
    async with contextlib.AsyncExitStack() as clients:
        static = [await clients.enter_async_context(stack.traffic(name)) for name in sites]
        await stack.set_running("db", is_running=False)
        await asyncio.sleep(min(stack.outage_s, _MAX_ABSENCE_S))
        pages = [await clients.enter_async_context(stack.traffic(name, "/page")) for name in ("db", *sites)]
        await stack.set_running("db", is_running=True)
        returned_s, *served_s = await asyncio.gather(*(traffic.steady_since() for traffic in pages))
    for name, traffic, at_s in zip(sites, static, served_s, strict=True):
        stack.figures[f"{name}: failed static pages"] = Figure(traffic.failures, 0)
        stack.figures[f"{name}: seconds after its return"] = Figure(max(at_s - returned_s, 0), _MAX_DELAY_S)


async def _hang(stack: HealthStack, count: int | None = None) -> None:
    hung_s = await stack.send_signal(signal.SIGSTOP, count)
    stack.figures["seconds until it serves"] = Figure(await stack.served_at("web") - hung_s)


async def _crash_all(stack: HealthStack) -> None:
    crashed_s = await stack.send_signal(signal.SIGKILL)
    stack.figures["seconds until it serves"] = Figure(await stack.served_at("web") - crashed_s)


async def _update_and_crash(stack: HealthStack) -> None:
    started_s = time.monotonic()
    for keys in stack.services.values():
        keys["environment"] = [*keys.get("environment", ()), "RELEASE=2"]
    await stack.deploy()
    await _record_return(stack, "an update", started_s)
    await _record_return(stack, "a crash", await stack.send_signal(signal.SIGKILL))
    if not stack.is_compose:
        started_s = time.monotonic()
        stack.services["web"]["environment"] = ["PORT=9"]
        try:
            await stack.deploy()
            status: int | None = 0
        except ExitError as error:
            status = error.status
        stack.figures["a wrong port is accepted"] = Figure(status != 1, 0)
        await _record_return(stack, "its rollback", started_s)


async def _record_reboot(stack: HealthStack) -> None:
    await _record_return(stack, "a reboot", time.monotonic())


async def _record_return(stack: HealthStack, event: str, started_s: float) -> None:
    stack.figures[f"seconds for {event}"] = Figure(await stack.served_at("web", "/page") - started_s)


_BUSY_CHECK: Final = "psql -h localhost -U postgres -c \"SELECT pg_sleep(6) WHERE to_regclass('busy') IS NOT NULL\""
_MARIADB_PID: Final = "/var/lib/mysql/server.pid"
HEALTH_CASES: Final = (
    HealthCase("busy-database", {"db": _postgres(7020, _BUSY_CHECK)}, _slow_down_check),
    HealthCase(
        "postgres-recovery",
        {"db": _postgres(7021) | _slow_recovery("postgres", "$$PGDATA/postmaster.pid")},
        _crash_database,
    ),
    HealthCase(
        "mariadb-recovery",
        {"db": _mariadb(7022) | _slow_recovery(f"--pid-file={_MARIADB_PID}", _MARIADB_PID)},
        _crash_database,
    ),
    HealthCase(
        "absent-database",
        {"db": _postgres(7023, start_period="2m")}
        | {
            f"restart-{policy.partition(':')[0]}": _web(
                port,
                "localhost:8000/page",
                restart=policy,
                scale=2,
                depends_on={"db": {"condition": "service_healthy"}},
            )
            for port, policy in enumerate(_RESTART_POLICIES, 8030)
        },
        _stop_database,
    ),
    HealthCase(
        "own-name",
        {"db": _postgres(7024, "pg_isready -h db"), "web": _web(8044, "web:8000/")},
        _update_and_crash,
        _record_reboot,
    ),
    HealthCase(
        "checks-need-each-other", {"web": _web(8045, "peer:8000/"), "peer": _web(8046, "web:8000/")}, _crash_all
    ),
    HealthCase(
        "one-of-three-hangs", {"web": _web(8040, scale=3)}, functools.partial(_hang, count=1), runs_under_compose=False
    ),
    HealthCase("all-three-hang", {"web": _web(8041, scale=3)}, _hang, runs_under_compose=False),
    HealthCase("only-replica-hangs", {"web": _web(8042)}, _hang),
    HealthCase("volume-replica-hangs", {"web": _web(8043, volumes=["data:/data"])}, _hang),
)
