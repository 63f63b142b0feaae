"""The service flags that Docker does not have: rollout policy and hook, autoscaling, backups and routes."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.service.scalar_flags import split_command
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.rollout import UpdateHook
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.manual_scaling import check_manual_scaling
from swarmpy.model.workload.service import Service
from swarmpy.parsing import backup
from swarmpy.parsing.autoscaling import NO_TARGETS, SETTINGS, PolicyFields, parse_targets
from swarmpy.parsing.rollout import SETTINGS as ROLLOUT_SETTINGS
from swarmpy.parsing.rollout import RolloutFields
from swarmpy.parsing.routes import merge_routes, parse_address, parse_route, parse_tls

ROLLOUT_POLICY_FLAGS: Final = (
    Flag("before-update", "COMMAND", "Command to run once in a new version before it is rolled out; empty for none"),
    Flag("before-update-timeout", "DURATION", "Maximum time for the --before-update command (default: 5m)"),
    Flag("update-canary", "NUMBER|PERCENT|all|none", "Tasks that try a new version first; all is blue-green"),
    Flag(
        "update-canary-weight", "PERCENT|auto", "Share of the traffic for the canaries (default: auto, by task count)"
    ),
    Flag("update-promote", "DURATION|manual", "When to promote the canaries (default: manual)"),
    Flag("update-max-errors", "PERCENT|none", "Roll back if a larger share of the new version's HTTP requests fails"),
    Flag("update-max-latency", "DURATION|none", "Roll back if the new version's HTTP responses take longer"),
    Flag("update-deadline", "DURATION", "Time without progress after which an update fails (default: 10m)"),
)

AUTOSCALING_FLAGS: Final = (
    Flag(
        "scale-on",
        "TARGET",
        "Load for one task: cpu=PERCENT, requests=PER_SECOND, connections=NUMBER or none",
        many=True,
    ),
    Flag("replicas-min", "NUMBER", "Minimum number of tasks with --scale-on (default: 1)"),
    Flag("replicas-max", "NUMBER", "Maximum number of tasks with --scale-on"),
    Flag("scale-down-after", "DURATION", "How long the load must be lower before tasks are removed (default: 5m)"),
    Flag("idle-after", "DURATION|none", "Stop all tasks after this long without traffic; the next client starts them"),
)
_SETTINGS_BY_FLAG: Final = {
    "replicas-min": "min",
    "replicas-max": "max",
    "scale-down-after": "scale_down_after",
    "idle-after": "idle_after",
}

BACKUP_FLAGS: Final = (
    Flag("backup-schedule", "CRON|none", "When to back up the volumes, in UTC (default: @daily); none for no backups"),
    Flag("backup-keep", "DURATION|forever", "How long to keep backups (default: 30d)"),
    Flag("backup-mode", "pause|dump|live", "How backups are made consistent (default: pause)"),
    Flag("backup-dump", "COMMAND", "Command that writes the data to standard output; implies --backup-mode dump"),
    Flag("backup-restore", "COMMAND", "Command that loads a dump from standard input"),
    Flag("backup-max-pause", "DURATION", "Maximum time for which a backup may pause the tasks (default: 10s)"),
    Flag("backup-exclude", "MOUNT|PATTERN", "What backups leave out; replaces the list, and '' clears it", many=True),
    Flag("backup-include", "MOUNT", "Directory to back up whatever its size; replaces the list", many=True),
    Flag("backup-test", "true|false", "Whether a database's backups get restore tests (default: true)"),
    Flag("backup-target", "NAME", "Where to store backups (default: the oldest backup target)"),
)

ROUTE_FLAG: Final = Flag(
    "route",
    "ROUTE",
    "HTTPS route: HOST[/PATH]:PORT[,OPTION...], with the options tls=MODE, strip-prefix, redirect-from=HOST, "
    "allow=CIDR, basic-auth=SECRET, hsts[=DURATION], timeout=DURATION, maintenance, sticky, scheme=https, "
    "http2=false, keep-redirects, request-header=NAME:VALUE, response-header=NAME:VALUE, compress, "
    "redirect=FROM TO [STATUS], rate-limit=N/s|m|h, error-page=CONFIG, maintenance-page=CONFIG, "
    "forward-auth=SERVICE:PORT[/PATH] and auth-header=NAME",
    many=True,
)
TLS_FLAG: Final = Flag(
    "tls",
    "acme|internal|secret:NAME|off",
    "Certificate source for the routes in this command, or else for all of the service's routes (default: acme)",
)


def apply_rollout_policy_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec` with its rollout policy changed. Removing the canary also removes its weight and timer."""
    fields: RolloutFields = {"before_update": _apply_hook_flags(spec.release.before_update, flags)}
    for name, parse in ROLLOUT_SETTINGS.items():
        fields |= flags.parse(f"update-{name.replace('_', '-')}", parse) or {}
    if not replace(spec.release, **fields).has_canary:
        fields = {"canary_weight": 0.0, "promote_after_s": 0.0} | fields
    return replace(spec, release=replace(spec.release, **fields))


def _apply_hook_flags(hook: UpdateHook | None, flags: FlagValues) -> UpdateHook | None:
    if (command := flags.parse("before-update", split_command)) is not None:
        hook = replace(hook or UpdateHook(), command=command) if command else None
    if (timeout_s := flags.duration_s("before-update-timeout")) is None:
        return hook
    if hook is None:
        raise usage_error("--before-update-timeout requires --before-update")
    return replace(hook, timeout_s=timeout_s)


def apply_autoscaling_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec` with its autoscaling policy changed.

    `--scale-on` replaces all load targets. `--scale-on none` also clears the minimum and maximum number of replicas.
    """
    if not flags.any("scale-on", *_SETTINGS_BY_FLAG):
        return spec
    fields: PolicyFields = {}
    if flags.any("scale-on"):
        targets = {
            name: value for given in flags.parse_items("scale-on", parse_targets) for name, value in given.items()
        }
        fields = NO_TARGETS | targets
        if not targets:
            fields |= {
                "min_replicas": 0,
                "max_replicas": 0,
                "scale_down_after_s": AutoscalingPolicy().scale_down_after_s,
            }
    for flag, setting in _SETTINGS_BY_FLAG.items():
        fields |= flags.parse(flag, SETTINGS[setting]) or {}
    policy = replace(spec.autoscaling or AutoscalingPolicy(), **fields)
    return replace(spec, autoscaling=None if policy == AutoscalingPolicy() else policy)


def apply_backup_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec` with its backup policy changed. Any of the flags turns backups on."""
    fields: backup.PolicyFields = {}
    for name, parse in backup.SETTINGS.items():
        fields |= flags.parse(f"backup-{name.replace('_', '-')}", parse) or {}
    for name, field in backup.COMMANDS.items():
        if (command := flags.parse(f"backup-{name}", split_command)) is not None:
            fields[field] = command
    for name in backup.LISTS:
        if entries := flags.items(f"backup-{name}"):
            fields[name] = tuple(filter(None, entries))
    if backup.turns_backups_off(fields):
        if len(fields) > 1:
            raise usage_error("--backup-schedule none turns backups off: remove the other --backup flags")
        return replace(spec, backup=None)
    if not fields:
        return spec
    return replace(spec, backup=backup.with_settings(spec.backup or BackupPolicy(), fields))


def settle_replicas(service: Service, spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec`, with the current replica count written into it if the update turns load-based scaling off.

    Raises:
        SwarmError: FAILED_PRECONDITION if `--replicas` would have no effect.
    """
    if flags.any("replicas"):
        check_manual_scaling(service.spec, spec)
    elif service.spec.follows_load and not spec.follows_load and service.desired_replicas:
        return replace(spec, mode=replace(spec.mode, replicas=service.desired_replicas))
    return spec


def apply_route_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec` with its routes changed. `--tls` applies to the routes given with it, or else to all."""
    routes = {(route.host, route.path): route for route in spec.routes}
    for key in dict.fromkeys(flags.parse_items("route-rm", _parse_removed)):
        if routes.pop(key, None) is None:
            known = ", ".join(route.address for route in spec.routes) or "none"
            raise usage_error(f"service {spec.name} has no route {''.join(key).removesuffix('/')}; it has: {known}")
    kept = list(routes.values())
    added = [*flags.parse_items("route", parse_route), *flags.parse_items("route-add", parse_route)]
    if tls := flags.parse("tls", parse_tls):
        if added:
            added = [tls | fields for fields in added]
        elif kept:
            kept = [replace(route, **tls) for route in kept]
        else:
            raise usage_error("--tls applies to routes, and the service has none: add a route, or remove --tls")
    return replace(spec, routes=merge_routes(kept, added))


def _parse_removed(text: str) -> tuple[str, str]:
    """Parse a `--route-rm` value, and return the host and the path.

    The value is `HOST[/PATH]`, or a full route with port and options, as it was written when the route was added.
    """
    if ":" not in text:
        return parse_address(text)
    fields = parse_route(text)
    return fields["host"], fields["path"]
