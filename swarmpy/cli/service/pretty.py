"""Human-readable output for `service inspect --pretty`."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from swarmpy.cli.output.summaries import format_replicas
from swarmpy.docker_json.fragments import isolation_document
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.model.networking.endpoints import PublishMode, ServicePort
from swarmpy.model.spec.payloads import CONFIGS_DIR, SECRETS_DIR, archives, target_path
from swarmpy.model.spec.rollout import DEFAULT_ROLLOUT_POLICY, RolloutPolicy
from swarmpy.model.spec.secret_variables import variable_name
from swarmpy.model.spec.service_spec import (
    DEFAULT_ISOLATION,
    ContainerSpec,
    Healthcheck,
    Isolation,
    LogDriver,
    Mount,
    Resources,
    RestartPolicy,
    UpdateConfig,
)
from swarmpy.model.states import Runtime, UpdateState, enum_name
from swarmpy.model.workload.members import describe_wait
from swarmpy.model.workload.rollout_progress import describe_rollout
from swarmpy.model.workload.service import Service
from swarmpy.parsing import autoscaling, backup
from swarmpy.parsing.ports import protocol_name
from swarmpy.parsing.rollout import format_settings
from swarmpy.parsing.routes import format_route
from swarmpy.util import units
from swarmpy.util.template import format_value

if TYPE_CHECKING:
    from swarmpy.client import ListedService

_LABEL_WIDTH = 16


def format_service(listed: ListedService, now: float, networks: Mapping[str, str]) -> str:
    """Format a service as text.

    Args:
        now: the current Unix time in seconds.
        networks: network names by ID.
    """
    return "\n".join(_lines(listed, now, networks))


def _lines(listed: ListedService, now: float, networks: Mapping[str, str]) -> Iterator[str]:
    service = listed.service
    spec = service.spec
    yield _line("ID", service.id)
    yield _line("Name", service.name)
    yield from _pair_lines("Labels", spec.labels)
    yield _line("Service Mode", enum_name(spec.mode.kind).replace("-", " ").title())
    yield _line("Replicas", format_replicas(service, listed.status), 1)
    if spec.at_most_one:
        yield _line("At most one", "yes", 1)
    if spec.kill_unhealthy:
        yield _line("Kill unhealthy", "yes", 1)
    yield from _autoscaling_lines(service, now)
    yield from _backup_lines(service)
    yield from _job_lines(service, now)
    yield from _update_status_lines(service, now)
    if (verdict := service.current_verdict) is not None and verdict.message:
        yield _line("Verdict", f"{enum_name(verdict.state)}: {verdict.message}")
    if waiting := describe_wait(service):
        yield _line("Members", waiting)
    yield from _placement_lines(service)
    if not spec.mode.kind.is_job:
        exception = ", or pause if the image is new" if service.pauses_for_new_image else ""
        yield from _rollout_lines("UpdateConfig", service.effective_spec.update, exception)
        yield from _rollout_lines("RollbackConfig", service.rollback_policy)
        yield from _rollout_policy_lines(spec.release)
    yield from _container_lines(
        "Process" if spec.task.runtime is Runtime.PROCESS else "ContainerSpec", spec.task.container
    )
    yield from _resource_lines("Reservations", spec.task.reservations)
    yield from _resource_lines("Limits", spec.task.limits)
    yield from _log_driver_lines(spec.task.log_driver)
    yield from _restart_lines(spec.restart)
    yield from _network_lines(service, networks)
    yield _line("Endpoint Mode", enum_name(spec.endpoint.mode))
    if service.allocation_problem:
        yield _line("Problem", service.allocation_problem, 1)
    if service.endpoint.ports:
        yield "Ports:"
    for port in service.endpoint.ports:
        yield f" {_format_port(port)}"
    if spec.routes:
        yield "Routes:"
    for route in spec.routes:
        yield f" {format_route(route)}"


def _backup_lines(service: Service) -> Iterator[str]:
    if service.spec.backup is not None:
        yield "Backup:"
        for name, text in backup.format_settings(service.spec.backup).items():
            yield _line(name.replace("_", " ").capitalize(), text, 1)


def _autoscaling_lines(service: Service, now: float) -> Iterator[str]:
    if (policy := service.spec.autoscaling) is None:
        return
    yield "Autoscaling:"
    for name, text in autoscaling.format_settings(policy).items():
        yield _line("CPU" if name == "cpu" else name.removeprefix("scale_").replace("_", " ").capitalize(), text, 1)
    if (decision := service.autoscaled) is not None:
        when = format_ago(decision.at, now).lower()
        yield _line("Last change", f"to {decision.replicas}, {when}: {decision.reason}", 1)


def _job_lines(service: Service, now: float) -> Iterator[str]:
    if not service.spec.mode.kind.is_job:
        return
    if service.spec.mode.max_concurrent:
        yield _line("At a time", service.spec.mode.max_concurrent, 1)
    if service.spec.mode.timeout_s:
        yield _line("Timeout", units.format_duration(service.spec.mode.timeout_s), 1)
    schedule, table = service.spec.mode.schedule, service.timetable
    if schedule is not None:
        yield "Schedule:"
        yield _line("Cron", f"{schedule.cron} ({schedule.timezone or 'UTC'})", 1)
        yield _line("Next run", format_timestamp(table.next_at), 1)
        yield _line("Last success", format_ago(service.run_summary.last_success_at, now).lower() or "none", 1)
        yield _line("Concurrency", enum_name(schedule.concurrency), 1)
        yield _line("Missed", f"{table.missed} ({table.message})" if table.message else table.missed, 1)
    if service.runs:
        yield "Runs:"
    for run in reversed(service.runs):
        at = f"started {format_ago(run.started_at, now)}" + (
            f", ended {format_ago(run.ended_at, now)}" if run.ended_at else ""
        )
        at = at.lower()  # "About a minute" appears mid-sentence
        yield _line(
            str(run.iteration), f"{enum_name(run.state)}, {at}" + (f": {run.message}" if run.message else ""), 1
        )


def _format_port(port: ServicePort) -> str:
    target = f"{port.target}/{protocol_name(port)}"
    if port.mode is PublishMode.INGRESS and not port.published:
        return f"service name only: {target}, ingress"
    at = f"{port.address}:" if port.address else ""
    header = f", PROXY protocol v{port.proxy_protocol}" if port.proxy_protocol else ""
    allow = f", allows {' '.join(port.allow)}" if port.allow else ""
    return f"{at}{port.published or 'a free port'} -> {target}, {enum_name(port.mode)}{header}{allow}"


def _network_lines(service: Service, names: Mapping[str, str]) -> Iterator[str]:
    attachments = service.spec.task.networks
    if not attachments:
        return
    yield _line("Networks", ", ".join(names.get(attachment.target, attachment.target) for attachment in attachments))
    for attachment in attachments:
        if attachment.aliases:
            yield _line(
                "Aliases", f"{', '.join(attachment.aliases)} on {names.get(attachment.target, attachment.target)}", 1
            )
    for vip in service.endpoint.vips:
        yield _line("Virtual IP", f"{vip.address} on {names.get(vip.network_id, vip.network_id)}", 1)


def _line(name: str, value: object, indent: int = 0) -> str:
    label = f"{' ' * indent}{name}:"
    return f"{label.ljust(_LABEL_WIDTH)} {value}"


def _pair_lines(name: str, values: dict[str, str]) -> Iterator[str]:
    if values:
        yield f"{name}:"
        yield from (f" {key}={value}" for key, value in sorted(values.items()))


def _update_status_lines(service: Service, now: float) -> Iterator[str]:
    status = service.update_status
    if status.state is UpdateState.NONE:
        return
    yield "UpdateStatus:"
    yield _line("State", enum_name(status.state).replace("-", "_"), 1)
    for label, at in (("Started", status.started_at), ("Completed", status.ended_at)):
        if at:
            yield _line(label, format_ago(at, now), 1)
    if status.message:
        yield _line("Message", status.message, 1)
    if (stage := describe_rollout(service)) not in ("", status.message):
        yield _line("Stage", stage, 1)
    if service.analysis is not None and service.analysis_verdict:
        yield _line("Analysis", service.analysis.message, 1)
    if status.state is UpdateState.ROLLBACK_COMPLETED and service.release.rollback_reason:
        yield _line("Cause", service.release.rollback_reason, 1)


def _placement_lines(service: Service) -> Iterator[str]:
    placement = service.spec.task.placement
    if any(
        (
            placement.constraints,
            placement.preferences,
            placement.max_replicas,
            placement.strategy,
            placement.volume_affinity,
        )
    ):
        yield "Placement:"
    if placement.constraints:
        yield _line("Constraints", ", ".join(placement.constraints), 1)
    if placement.preferences:
        yield _line("Preferences", ", ".join(placement.preferences), 1)
    if placement.max_replicas:
        yield _line("Max per node", placement.max_replicas, 1)
    if placement.strategy:
        yield _line("Strategy", enum_name(placement.strategy), 1)
    if placement.volume_affinity:
        yield _line("Volume affinity", enum_name(placement.volume_affinity), 1)


def _rollout_lines(name: str, config: UpdateConfig, exception: str = "") -> Iterator[str]:
    yield f"{name}:"
    yield _line("Parallelism", config.parallelism or "all", 1)
    if config.delay_s:
        yield _line("Delay", units.format_duration(config.delay_s), 1)
    yield _line("On failure", enum_name(config.failure_action) + exception, 1)
    yield _line("Monitor", units.format_duration(config.monitor_s), 1)
    yield _line("Failure ratio", f"{config.max_failure_ratio:g}", 1)
    yield _line("Order", enum_name(config.order), 1)


def _rollout_policy_lines(policy: RolloutPolicy) -> Iterator[str]:
    if policy == DEFAULT_ROLLOUT_POLICY:
        return
    yield "Release:"
    for name, value in format_settings(policy).items():
        yield _line(name.replace("_", " ").capitalize(), value, 1)
    if (hook := policy.before_update) is not None:
        yield _line("Before update", f"{shlex.join(hook.command)} (timeout {units.format_duration(hook.timeout_s)})", 1)


def _container_lines(name: str, container: ContainerSpec) -> Iterator[str]:
    yield f"{name}:"
    if container.image:
        yield _line("Image", container.image, 1)
    for label, parts in (("Command", container.command), ("Args", container.args)):
        if parts:
            yield _line(label, shlex.join(parts), 1)
    settings = {
        "Env": " ".join(container.env),
        "Labels": _format_pairs(container.labels),
        "Hostname": container.hostname,
        "Dir": container.workdir,
        "User": container.user,
        "Groups": " ".join(container.groups),
        "Init": container.init,
        "Terminal": container.tty,
        "Open input": container.open_stdin,
        "Read-only": container.read_only,
        "Hosts": " ".join(container.hosts),
        "DNS": " ".join(container.dns),
        "DNS search": " ".join(container.dns_search),
        "DNS options": " ".join(container.dns_options),
        "Capabilities": " ".join((*(f"+{c}" for c in container.cap_add), *(f"-{c}" for c in container.cap_drop))),
        "Sysctls": _format_pairs(container.sysctls),
        "Ulimits": " ".join(f"{limit.name}={limit.soft}:{limit.hard}" for limit in container.ulimits),
        "OOM score": container.oom_score_adj,
        "Stop signal": container.stop_signal,
    }
    yield from (_line(label, "yes" if value is True else value, 1) for label, value in settings.items() if value)
    yield from _isolation_lines(container.isolation)
    yield _line("Stop grace", units.format_duration(container.stop_grace_period_s), 1)
    yield _line("Drain timeout", units.format_duration(container.drain_timeout_s), 1)
    yield from _healthcheck_lines("Healthcheck", container.healthcheck)
    yield from _healthcheck_lines("Readiness", container.readiness)
    yield from _healthcheck_lines("Primary check", container.primary)
    if container.mounts:
        yield "Mounts:"
    yield from (f" {_format_mount(mount)}" for mount in container.mounts)
    if uploads := archives(container):
        yield "Uploaded files:"
    yield from (f" {target}" for target in uploads)
    for heading, files, directory in (
        ("Secrets", tuple(secret for secret in container.secrets if not secret.archive_part), SECRETS_DIR),
        ("Configs", container.configs, CONFIGS_DIR),
    ):
        if files:
            yield f"{heading}:"
        for file in files:
            yield f" {file.source} -> {f'${name}' if (name := variable_name(file)) else target_path(file, directory)}"


def _isolation_lines(isolation: Isolation) -> Iterator[str]:
    """Yield a line for each isolation setting that differs from the default."""
    defaults = isolation_document(DEFAULT_ISOLATION)
    for name, value in isolation_document(isolation).items():
        if value != defaults[name]:
            yield _line(name, format_value(value), 1)


def _format_pairs(pairs: Mapping[str, str]) -> str:
    return " ".join(f"{key}={value}" for key, value in sorted(pairs.items()))


def _format_mount(mount: Mount) -> str:
    options = [f"{name}={value}" for name, value in sorted({**mount.options, **mount.driver_options}.items())]
    parts = [enum_name(mount.type), *(["read-only"] if mount.read_only else []), *options]
    source = f"{mount.source} -> " if mount.source else ""
    return f"{source}{mount.target} ({', '.join(parts)})"


def _healthcheck_lines(name: str, check: Healthcheck | None) -> Iterator[str]:
    if check is not None:
        if check.test == ("NONE",):
            yield _line(name, "none", 1)
            return
        times = {"every": check.interval_s, "timeout": check.timeout_s, "start period": check.start_period_s}
        timing = [f"{what} {units.format_duration(time_s)}" for what, time_s in times.items() if time_s]
        timing += [f"{check.retries} retries"] if check.retries else []
        yield _line(
            name, " ".join(check.test or ("from the image",)) + (f" ({', '.join(timing)})" if timing else ""), 1
        )


def _resource_lines(name: str, resources: Resources) -> Iterator[str]:
    amounts = {
        "CPU": f"{resources.nano_cpus / 1e9:g}" if resources.nano_cpus else "",
        "Memory": units.human_bytes(resources.memory_bytes) if resources.memory_bytes else "",
        "Pids": str(resources.pids) if resources.pids else "",
    }
    if any(amounts.values()):
        yield f"{name}:"
        yield from (_line(label, amount, 1) for label, amount in amounts.items() if amount)


def _log_driver_lines(driver: LogDriver) -> Iterator[str]:
    if driver.name or driver.options:
        yield "Log Driver:"
        yield _line("Name", driver.name or "json-file", 1)
    if driver.options:
        yield _line("Options", _format_pairs(driver.options), 1)


def _restart_lines(policy: RestartPolicy) -> Iterator[str]:
    yield "RestartPolicy:"
    yield _line("Condition", enum_name(policy.condition), 1)
    yield _line("Delay", "backs off to 30s" if policy.delay_s is None else units.format_duration(policy.delay_s), 1)
    if policy.max_attempts:
        yield _line("Max attempts", policy.max_attempts, 1)
    if policy.window_s:
        yield _line("Window", units.format_duration(policy.window_s), 1)
