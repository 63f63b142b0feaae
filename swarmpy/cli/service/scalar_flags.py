"""Single-value service flags, and how they change a spec. Fields whose flags are not given stay unchanged."""

from __future__ import annotations

import shlex
from typing import Final

import msgspec

from swarmpy.cli.flags import health, isolation
from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.plain_fields import with_plain_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.service.mode import apply_mode_flags
from swarmpy.errors import invalid
from swarmpy.model.base import replace_fields
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Healthcheck,
    LogDriver,
    OmittedSettings,
    PortSpec,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import EndpointMode, FailureAction
from swarmpy.parsing.pairs import parse_labels
from swarmpy.parsing.ports import parse_http_probe, parse_tcp_probe

READY_INTERVAL_S = 1.0
"""Default readiness probe interval. It is short so that a new task receives traffic quickly."""


def _probe_flags() -> tuple[Flag, ...]:
    return (
        health.COMMAND_FLAG,
        Flag("health-http", "[:PORT]/PATH", "HTTP health check: a path that returns 200-399 while the task is healthy"),
        Flag(
            "health-tcp", "PORT", "TCP health check: a target port that accepts connections while the task is healthy"
        ),
        *health.TIMING_FLAGS,
        Flag("kill-unhealthy", "", "Stop every task whose health check fails, as Docker Swarm does"),
        Flag("no-healthcheck", "", "Disable the image's health check"),
        Flag(
            "ready-cmd", "COMMAND", "Shell command to run as the readiness check; only ready tasks receive connections"
        ),
        Flag("ready-http", "[:PORT]/PATH", "HTTP readiness check: a path that returns 200-399 while the task is ready"),
        Flag("ready-tcp", "PORT", "TCP readiness check: a target port that accepts connections once the task is ready"),
        Flag("ready-interval", "DURATION", "Time between readiness checks (default: 1s)"),
        Flag(
            "primary-cmd", "COMMAND", "Shell command that succeeds in the primary; only that task receives connections"
        ),
        Flag("primary-http", "[:PORT]/PATH", "HTTP primary check: a path that returns 200-399 in the primary"),
        Flag("primary-tcp", "PORT", "TCP primary check: a port that accepts connections only in the primary"),
        Flag("primary-interval", "DURATION", "Time between primary checks (default: 1s)"),
    )


def _rollout_flags(kind: str) -> tuple[Flag, ...]:
    actions = "pause|continue|rollback" if kind == "update" else "pause|continue"
    action, order = "pause", "the update's order with safe defaults, or else stop-first"
    if kind == "update":
        action = "rollback with safe defaults, except for a new image on data; or else pause"
        order = "start-first with safe defaults, a route or ingress port and no writable mount, or else stop-first"
    return (
        Flag(f"{kind}-delay", "DURATION", f"Delay between task {kind}s (default: 0s)"),
        Flag(f"{kind}-failure-action", actions, f"Action on {kind} failure (default: {action})"),
        Flag(
            f"{kind}-max-failure-ratio",
            "RATIO",
            f"Failure ratio to tolerate during the {kind}, from 0 to 1 (default: 0)",
        ),
        Flag(f"{kind}-monitor", "DURATION", f"Time to monitor each task for failure after its {kind} (default: 5s)"),
        Flag(f"{kind}-order", "start-first|stop-first", f"Order of operations during the {kind} (default: {order})"),
        Flag(f"{kind}-parallelism", "NUMBER", f"Maximum number of simultaneous task {kind}s, 0 for all (default: 1)"),
    )


SCALAR_FLAGS: Final = (
    Flag(
        "at-most-one",
        "",
        "Never run two tasks at once, even while the task's node is unreachable; disable with --at-most-one=false",
    ),
    Flag("drain-timeout", "DURATION", "Maximum time to drain the connections of a stopping task (default: 5s)"),
    Flag(
        "endpoint-mode",
        "vip|dnsrr",
        "Resolve the service name to a virtual IP or, by DNS round-robin, to its tasks (default: vip)",
    ),
    Flag(
        "entrypoint",
        "COMMAND",
        "Override the image's entrypoint; for a host process, the command that precedes the arguments",
    ),
    *_probe_flags(),
    Flag("hostname", "NAME", "Container hostname; may contain placeholders such as {{.Task.Slot}}"),
    *isolation.SCALAR_FLAGS,
    Flag("init", "", "Run an init process that forwards signals and reaps zombie processes"),
    Flag("limit-cpu", "CPUS", "CPU limit per task, such as 0.5"),
    Flag("limit-memory", "BYTES", "Memory limit per task, such as 64m"),
    Flag("limit-pids", "NUMBER", "Limit on processes and threads per task, 0 for unlimited"),
    Flag(
        "log-driver",
        "DRIVER",
        "Logging driver: json-file, local, journald, syslog, gelf, fluentd, loki or none (default: json-file)",
    ),
    Flag("log-opt", "NAME=VALUE", "Logging driver option, such as max-size, tag or labels", many=True),
    Flag("oom-score-adj", "NUMBER", "Out-of-memory score adjustment, -1000 to 1000"),
    Flag("read-only", "", "Mount the container's root filesystem as read-only"),
    Flag(
        "placement-strategy",
        "spread|binpack",
        "Schedule tasks on the least loaded (spread) or the most loaded (binpack) node",
    ),
    Flag(
        "volume-affinity",
        "prefer|require|none",
        "Keep tasks on the node with their local volumes (default: require; prefer for spread replicas)",
    ),
    Flag("replicas-max-per-node", "NUMBER", "Maximum number of tasks per node, 0 for unlimited"),
    Flag("reserve-cpu", "CPUS", "CPUs to reserve per task"),
    Flag("reserve-memory", "BYTES", "Memory to reserve per task"),
    Flag("restart-condition", "any|on-failure|none", "When to restart a stopped task (default: any)"),
    Flag(
        "restart-delay", "DURATION", "Delay before restarting a task (default: none at first, then backing off to 30s)"
    ),
    Flag("restart-max-attempts", "NUMBER", "Maximum number of restarts of a task, 0 for unlimited"),
    Flag("restart-window", "DURATION", "Time window in which restarts are counted"),
    *_rollout_flags("rollback"),
    Flag("stop-grace-period", "DURATION", "Time to wait after the stop signal before killing a task (default: 10s)"),
    Flag("stop-signal", "SIGNAL", "Signal to stop a task (default: SIGTERM)"),
    Flag("tty", "", "Allocate a pseudo-TTY", short="t"),
    *_rollout_flags("update"),
    Flag("user", "NAME|UID[:GROUP|GID]", "User to run as", short="u"),
    Flag("workdir", "DIR", "Working directory", short="w"),
)


def apply_scalar_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec` with the single-value flags applied.

    The caller must set the spec's ports first, because a probe may default to the first port.
    """
    return with_plain_flags(
        spec,
        flags,
        task=_apply_task_flags(spec.task, flags, spec.effective_endpoint.ports),
        mode=apply_mode_flags(spec.mode, flags),
        update=_apply_rollout_flags(spec.update, flags, "update"),
        rollback=_apply_rollout_flags(spec.rollback, flags, "rollback"),
        omitted=spec.omitted and _without_given(spec.omitted, flags),
        endpoint=replace_fields(spec.endpoint, mode=flags.choice("endpoint-mode", EndpointMode)),
    )


def split_command(text: str) -> tuple[str, ...]:
    """Split a command line into words using shell quoting rules."""
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise invalid(f"{error}".lower()) from error


def _apply_task_flags(task: TaskSpec, flags: FlagValues, ports: tuple[PortSpec, ...]) -> TaskSpec:
    return replace_fields(
        task,
        container=_apply_container_flags(task.container, flags, ports),
        limits=with_plain_flags(task.limits, flags, "limit", pids=flags.number("limit-pids")),
        reservations=with_plain_flags(task.reservations, flags, "reserve"),
        restart=with_plain_flags(task.restart, flags),
        placement=with_plain_flags(task.placement, flags),
        log_driver=_apply_log_flags(task.log_driver, flags),
    )


def _apply_log_flags(driver: LogDriver, flags: FlagValues) -> LogDriver:
    options = flags.parse_items("log-opt", lambda text: parse_labels((text,)))
    merged = {key: value for item in options for key, value in item.items()}
    # Setting the log driver discards the previous driver's options.
    kept = {} if flags.any("log-driver") else driver.options
    return replace_fields(driver, name=flags.text("log-driver"), options={**kept, **merged})


def _without_given(omitted: OmittedSettings, flags: FlagValues) -> OmittedSettings:
    return msgspec.structs.replace(
        omitted,
        update_order=omitted.update_order and not flags.any("update-order"),
        update_failure_action=omitted.update_failure_action and not flags.any("update-failure-action"),
        rollback_order=omitted.rollback_order and not flags.any("rollback-order"),
    )


def _apply_rollout_flags(config: UpdateConfig, flags: FlagValues, kind: str) -> UpdateConfig:
    action = flags.choice(f"{kind}-failure-action", FailureAction)
    if kind == "rollback" and action is FailureAction.ROLLBACK:
        raise usage_error('invalid argument "rollback" for "--rollback-failure-action": use one of pause, continue')
    config = with_plain_flags(config, flags, kind)
    if flags.duration_s(f"{kind}-monitor") == 0:  # selects the default, as in Docker
        return replace_fields(config, monitor_s=UpdateConfig().monitor_s)
    return config


def _apply_container_flags(container: ContainerSpec, flags: FlagValues, ports: tuple[PortSpec, ...]) -> ContainerSpec:
    return with_plain_flags(
        container,
        flags,
        command=flags.parse("entrypoint", split_command),
        args=flags.parse("args", split_command),
        oom_score_adj=flags.number("oom-score-adj", lowest=-1000, highest=1000),
        healthcheck=_apply_health_flags(container.healthcheck, flags, ports),
        readiness=_apply_check_flags(
            "ready", container.readiness or Healthcheck(interval_s=READY_INTERVAL_S), flags, ports
        ),
        primary=_apply_check_flags("primary", container.primary or Healthcheck(), flags, ports),
    )


def _apply_health_flags(
    current: Healthcheck | None, flags: FlagValues, ports: tuple[PortSpec, ...]
) -> Healthcheck | None:
    probes = ("health-cmd", "health-http", "health-tcp")
    if flags.enabled("no-healthcheck"):
        if flags.any(*health.TIMING_NAMES, *probes):
            raise usage_error("--no-healthcheck conflicts with the --health-* flags")
        return Healthcheck(test=("NONE",))
    if not flags.any(*health.TIMING_NAMES, *probes):
        return None
    base = Healthcheck() if current is None or current.test == ("NONE",) else current
    test = () if flags.text("health-cmd") == "" else _parse_probe(flags, "health", ports)  # empty: the image's check
    return with_plain_flags(base, flags, "health", test=test)


def _apply_check_flags(
    kind: str, base: Healthcheck, flags: FlagValues, ports: tuple[PortSpec, ...]
) -> Healthcheck | None:
    """Return `base` with the flags of the `ready` or the `primary` check applied; None if there are none."""
    if not flags.any(f"{kind}-cmd", f"{kind}-http", f"{kind}-tcp", f"{kind}-interval"):
        return None
    test = _parse_probe(flags, kind, ports)
    if test is None and not base.test:
        raise usage_error(f"--{kind}-interval requires --{kind}-cmd, --{kind}-http or --{kind}-tcp")
    return with_plain_flags(base, flags, kind, test=test)


def _parse_probe(flags: FlagValues, kind: str, ports: tuple[PortSpec, ...]) -> tuple[str, ...] | None:
    tests = (
        flags.parse(f"{kind}-cmd", lambda line: ("CMD-SHELL", line)),
        flags.parse(f"{kind}-http", lambda path: parse_http_probe(path, ports)),
        flags.parse(f"{kind}-tcp", lambda port: parse_tcp_probe(port, ports)),
    )
    chosen = [test for test in tests if test is not None]
    if len(chosen) > 1:
        raise usage_error(f"--{kind}-cmd, --{kind}-http and --{kind}-tcp are mutually exclusive")
    return chosen[0] if chosen else None
