"""The table of service spec fields: the names of each field, who may set and see it, and when it may be stored.

    Field("workdir", "--workdir", "working_dir", "Dir", FREE, PUBLIC, codec=TEXT)

This row says that `ContainerSpec.workdir` is set by the flag `--workdir` and the stack file key `working_dir`, and is
`Dir` in Docker's JSON. All three hold plain text. A deployer may give it any value, and viewers see it.

Error messages, the stack file schema, `inspect`, the allow-list, redaction, feature levels and rollbacks read this
table. So do the parsers, for the rows with a codec. The other fields are parsed by hand, and
`tests/test_spec_fields.py` checks that those parsers agree with the table. A field without a row is refused for
deployers and hidden from everyone who gets redacted specs.
"""

# ruff: noqa: E501 - a row stays on one line, so that a search for any of its names shows all of it

from __future__ import annotations

import enum
import functools
import typing
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import ForwardAuthSpec, RateLimitSpec, RedirectSpec
from swarmpy.model.spec import service_spec as spec
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook


class Deployer(enum.Enum):
    """The values that a deployer may give a field. The fields of a nested struct have their own rules."""

    FREE = enum.auto()
    """Any value is allowed, because the field gives no access to the node or to another stack."""
    CHECKED = enum.auto()
    """The values that `allowlist/node_access.py` and `allowlist/stack_access.py` accept."""
    REFUSED = enum.auto()
    """Only the default."""


class Sensitivity(enum.Enum):
    """How much of a field is shown to viewers, to workers that read the cluster's state, and on restricted sockets."""

    PUBLIC = enum.auto()
    """The whole value is shown."""
    PRIVATE = enum.auto()
    """Viewers see the value, and workers get only the numbers in it. Restricted sockets mask it, or omit a struct."""
    SECRET = enum.auto()
    """The value is hidden. If it is a map, its keys are shown."""
    PROGRAM = enum.auto()
    """A secret command line. Restricted sockets show the name of the program."""
    PROBE = enum.auto()
    """A secret health check. Its first word, such as `CMD`, is shown."""
    ENVIRONMENT = enum.auto()
    """Secret `NAME=value` entries. The names are shown."""
    UNCLASSIFIED = enum.auto()
    """The field is missing from the table of fields, so it is shown as unset."""


class Undo(enum.Enum):
    """Whether a rollback or an abort restores a field; see `live_settings.py`."""

    VERSION = enum.auto()
    """The field defines what runs, so a rollback always restores it."""
    LIVE = enum.auto()
    """The field takes effect at once. A rollback restores it only if it was changed together with the task template."""


class Codec(enum.Enum):
    """The syntax of a plain value. Each of flags, stack files and Docker's JSON has a `plain_fields.py` that parses it.

    Some values are plain only in JSON: lists, maps, and the fields of network attachments, routes and the policies for
    rollouts, autoscaling and backups. Their flags and keys have parsers of their own.
    """

    TEXT = enum.auto()
    BOOL = enum.auto()
    COUNT = enum.auto()
    """An integer that is 0 or more."""
    RATIO = enum.auto()
    DURATION = enum.auto()
    """Seconds in the spec, text such as `1m30s` for users, and nanoseconds in JSON."""
    BYTES = enum.auto()
    CPUS = enum.auto()
    CHOICE = enum.auto()
    """The name of a member of the field's enum."""
    LIST = enum.auto()
    MAP = enum.auto()


FREE, CHECKED, REFUSED = Deployer
PUBLIC, PRIVATE, SECRET, PROGRAM, PROBE, ENVIRONMENT, UNCLASSIFIED = Sensitivity
VERSION, LIVE = Undo
TEXT, BOOL, COUNT, RATIO, DURATION, BYTES, CPUS, CHOICE, LIST, MAP = Codec


class Field(NamedTuple):
    """A row of the table. `flag`, `key` and `json` are empty if the field has no such name.

    Attributes:
        flag: the flag of `service create` or `update`, then the option within it, if any. In a struct that is used
            twice, `*` stands for the parent's prefix: `--*-delay` becomes `--update-delay` under the parent
            `--update-*`.
        key: the key in a stack file's service. `.delay` is below the parent's key, and `.` is the parent's key itself.
        json: the names below the parent's object in Docker's JSON, separated by spaces.
        undo: also applies to the fields below this one, which leave it out.
        level: for a field that the last release lacks, the feature level that any value but the default needs.
        extension: Docker's clients do not know the field, so an Engine API update that omits it keeps its value.
        codec: the syntax of a plain value, which then needs no code in the parsers.
    """

    name: str
    flag: str
    key: str
    json: str
    deployer: Deployer
    sensitivity: Sensitivity
    undo: Undo | None = None
    level: int = 0
    extension: bool = False
    codec: Codec | None = None


_MOUNT_OPTIONS: Final = "Options BindOptions TmpfsOptions VolumeOptions.NoCopy VolumeOptions.Subpath"

# fmt: off
FIELDS: Final[Mapping[type, tuple[Field, ...]]] = {
    spec.ServiceSpec: (
        Field("name", "--name", ".", "Name", CHECKED, PUBLIC, VERSION),
        Field("labels", "--label", "deploy.labels", "Labels", CHECKED, PUBLIC, LIVE, codec=MAP),
        Field("mode", "--mode", "deploy.mode", "Mode", FREE, PUBLIC, LIVE),
        Field("autoscaling", "--scale-on", "x-swarmpy.autoscaling", "Autoscaling", FREE, PRIVATE, LIVE, extension=True),
        Field("update", "--update-*", "deploy.update_config", "UpdateConfig", FREE, PUBLIC, LIVE),
        Field("rollback", "--rollback-*", "deploy.rollback_config", "RollbackConfig", FREE, PUBLIC, LIVE),
        Field("endpoint", "", "deploy.endpoint_mode", "EndpointSpec", FREE, PUBLIC, LIVE),
        Field("routes", "--route", "x-swarmpy.routes", "Routes", FREE, PRIVATE, LIVE, extension=True),
        Field("release", "", "x-swarmpy.update", "Release", FREE, PRIVATE, extension=True),
        Field("backup", "--backup-*", "x-swarmpy.backup", "Backup", FREE, PRIVATE, LIVE, extension=True),
        Field("at_most_one", "--at-most-one", "x-swarmpy.at_most_one", "AtMostOne", FREE, PUBLIC, LIVE, extension=True, codec=BOOL),
        Field("kill_unhealthy", "--kill-unhealthy", "x-swarmpy.kill_unhealthy", "KillUnhealthy", FREE, PUBLIC, LIVE, extension=True, codec=BOOL),
        Field("omitted", "", "", "", FREE, PUBLIC, LIVE),
        Field("task", "", ".", "TaskTemplate", FREE, PUBLIC, VERSION),
    ),
    spec.TaskSpec: (
        Field("runtime", "--process", "x-swarmpy.runtime", "Runtime", CHECKED, PUBLIC),
        Field("container", "", ".", "ContainerSpec", FREE, PUBLIC),
        Field("limits", "--limit-*", "deploy.resources.limits", "Resources.Limits", FREE, PUBLIC),
        Field("reservations", "--reserve-*", "deploy.resources.reservations", "Resources.Reservations", FREE, PUBLIC),
        Field("restart", "", "deploy.restart_policy", "RestartPolicy", FREE, PUBLIC),
        Field("placement", "", "deploy.placement", "Placement", FREE, PUBLIC),
        Field("networks", "--network", "networks", "Networks", FREE, PUBLIC),
        Field("log_driver", "--log-driver", "logging", "LogDriver", FREE, PUBLIC),
        Field("force_update", "--force", "", "ForceUpdate", FREE, PUBLIC),
    ),
    spec.ContainerSpec: (
        Field("image", "--image", "image", "Image", CHECKED, PUBLIC, codec=TEXT),
        Field("stop_grace_period_s", "--stop-grace-period", "stop_grace_period", "StopGracePeriod", FREE, PUBLIC, codec=DURATION),
        Field("drain_timeout_s", "--drain-timeout", "x-swarmpy.drain_timeout", "DrainTimeout", FREE, PUBLIC, extension=True, codec=DURATION),
        Field("labels", "--container-label", "labels", "Labels", CHECKED, PUBLIC, codec=MAP),
        Field("command", "--entrypoint", "entrypoint", "Command", FREE, PROGRAM, codec=LIST),
        Field("args", "--args", "command", "Args", FREE, SECRET, codec=LIST),
        Field("env", "--env", "environment", "Env", FREE, ENVIRONMENT, codec=LIST),
        Field("workdir", "--workdir", "working_dir", "Dir", FREE, PUBLIC, codec=TEXT),
        Field("user", "--user", "user", "User", FREE, PUBLIC, codec=TEXT),
        Field("groups", "--group", "group_add", "Groups", FREE, PUBLIC, codec=LIST),
        Field("hostname", "--hostname", "hostname", "Hostname", CHECKED, PUBLIC, codec=TEXT),
        Field("tty", "--tty", "tty", "TTY", FREE, PUBLIC, codec=BOOL),
        Field("open_stdin", "", "stdin_open", "OpenStdin", FREE, PUBLIC, codec=BOOL),
        Field("init", "--init", "init", "Init", FREE, PUBLIC, codec=BOOL),
        Field("read_only", "--read-only", "read_only", "ReadOnly", FREE, PUBLIC, codec=BOOL),
        Field("hosts", "--host", "extra_hosts", "Hosts", FREE, PUBLIC),
        Field("dns", "--dns", "dns", "DNSConfig.Nameservers", FREE, PUBLIC, codec=LIST),
        Field("dns_search", "--dns-search", "dns_search", "DNSConfig.Search", FREE, PUBLIC, codec=LIST),
        Field("dns_options", "--dns-option", "dns_opt", "DNSConfig.Options", FREE, PUBLIC, codec=LIST),
        Field("mounts", "--mount", "volumes", "Mounts", FREE, PUBLIC),
        Field("secrets", "--secret", "secrets", "Secrets", FREE, PUBLIC),
        Field("configs", "--config", "configs", "Configs", FREE, PUBLIC),
        Field("cap_add", "--cap-add", "cap_add", "CapabilityAdd", CHECKED, PUBLIC, codec=LIST),
        Field("cap_drop", "--cap-drop", "cap_drop", "CapabilityDrop", FREE, PUBLIC, codec=LIST),
        Field("sysctls", "--sysctl", "sysctls", "Sysctls", CHECKED, PUBLIC, codec=MAP),
        Field("stop_signal", "--stop-signal", "stop_signal", "StopSignal", FREE, PUBLIC, codec=TEXT),
        Field("healthcheck", "--health-*", "healthcheck", "Healthcheck", FREE, PUBLIC),
        Field("readiness", "--ready-*", "x-swarmpy.readiness", "Readiness", FREE, PUBLIC, extension=True),
        Field("primary", "--primary-*", "x-swarmpy.primary", "Primary", FREE, PUBLIC, level=14, extension=True),
        Field("ulimits", "--ulimit", "ulimits", "Ulimits", CHECKED, PUBLIC),
        Field("oom_score_adj", "--oom-score-adj", "oom_score_adj", "OomScoreAdj", CHECKED, PUBLIC),
        Field("isolation", "", ".", "Isolation Privileges", FREE, PUBLIC, extension=True),
    ),
    spec.Healthcheck: (
        Field("test", "--*-cmd", ".test", "Test", FREE, PROBE),
        Field("interval_s", "--*-interval", ".interval", "Interval", FREE, PUBLIC, codec=DURATION),
        Field("timeout_s", "--*-timeout", ".timeout", "Timeout", FREE, PUBLIC, codec=DURATION),
        Field("retries", "--*-retries", ".retries", "Retries", FREE, PUBLIC, codec=COUNT),
        Field("start_period_s", "--*-start-period", ".start_period", "StartPeriod", FREE, PUBLIC, codec=DURATION),
        Field("start_interval_s", "--*-start-interval", ".start_interval", "StartInterval", FREE, PUBLIC, codec=DURATION),
    ),
    spec.Mount: (
        Field("type", "--mount type", ".type", "Type", CHECKED, PUBLIC),
        Field("source", "--mount source", ".source", "Source", CHECKED, PUBLIC),
        Field("target", "--mount target", ".target", "Target", FREE, PUBLIC),
        Field("read_only", "--mount readonly", ".read_only", "ReadOnly", CHECKED, PUBLIC),
        Field("options", "--mount", ".", _MOUNT_OPTIONS, CHECKED, PUBLIC),
        # In a stack file, these three come from the volume's top-level declaration.
        Field("driver", "--mount volume-driver", ".", "VolumeOptions.DriverConfig.Name", CHECKED, PUBLIC),
        Field("driver_options", "--mount volume-opt", ".", "VolumeOptions.DriverConfig.Options", CHECKED, SECRET),
        Field("labels", "--mount volume-label", ".", "VolumeOptions.Labels", CHECKED, PUBLIC),
    ),
    spec.FileReference: (  # `--config` has the options of `--secret`
        Field("source", "--secret source", ".source", "SecretName ConfigName SecretID ConfigID", CHECKED, PUBLIC),
        Field("target", "--secret target", ".target", "File.Name", FREE, PUBLIC),
        Field("uid", "--secret uid", ".uid", "File.UID", FREE, PUBLIC),
        Field("gid", "--secret gid", ".gid", "File.GID", FREE, PUBLIC),
        Field("mode", "--secret mode", ".mode", "File.Mode", FREE, PUBLIC),
        # The managers set these two, and reject a `payload` that belongs to another object than `source`.
        Field("payload", "", "", "SecretVersion ConfigVersion", FREE, PUBLIC),
        Field("is_template", "", "", "", FREE, PUBLIC),
        Field("archive_part", "", "", "ArchivePart", FREE, PUBLIC),  # set by `stack deploy`
    ),
    spec.Ulimit: (
        Field("name", "--ulimit", ".", "Name", CHECKED, PUBLIC),
        Field("soft", "--ulimit", ".soft", "Soft", FREE, PUBLIC),
        Field("hard", "--ulimit", ".hard", "Hard", CHECKED, PUBLIC),
    ),
    spec.Isolation: (
        Field("privileged", "--privileged", "privileged", "Privileged", CHECKED, PUBLIC),
        Field("devices", "--device", "devices", "Devices", CHECKED, PUBLIC),
        Field("device_rules", "--device-cgroup-rule", "device_cgroup_rules", "DeviceCgroupRules", CHECKED, PUBLIC),
        Field("no_new_privileges", "--security-opt no-new-privileges", "security_opt", "SecurityOpt", FREE, PUBLIC),
        Field("seccomp", "--security-opt seccomp", "security_opt", "SecurityOpt", CHECKED, PUBLIC),
        Field("apparmor", "--security-opt apparmor", "security_opt", "SecurityOpt", CHECKED, PUBLIC),
        Field("shm_bytes", "--shm-size", "shm_size", "ShmSize", FREE, PUBLIC),
        Field("pid", "--pid", "pid", "PidMode", CHECKED, PUBLIC),
        Field("ipc", "--ipc", "ipc", "IpcMode", CHECKED, PUBLIC),
        Field("uts", "--uts", "uts", "UTSMode", CHECKED, PUBLIC),
        Field("cgroup", "--cgroupns", "cgroup", "CgroupnsMode", CHECKED, PUBLIC),
        Field("runtime", "--runtime", "runtime", "Runtime", CHECKED, PUBLIC),
    ),
    spec.DeviceMapping: (
        Field("source", "--device", ".source", "PathOnHost", CHECKED, PUBLIC),
        Field("target", "--device", ".target", "PathInContainer", FREE, PUBLIC),
        Field("access", "--device", ".permissions", "CgroupPermissions", FREE, PUBLIC),
    ),
    spec.Resources: (
        Field("nano_cpus", "--*-cpu", ".cpus", "NanoCPUs", FREE, PUBLIC, codec=CPUS),
        Field("memory_bytes", "--*-memory", ".memory", "MemoryBytes", FREE, PUBLIC, codec=BYTES),
        Field("pids", "--*-pids", ".pids", "Pids", FREE, PUBLIC),
        Field("generic", "--generic-resource", ".generic_resources", "GenericResources", CHECKED, PUBLIC),
    ),
    spec.RestartPolicy: (
        Field("condition", "--restart-condition", ".condition", "Condition", FREE, PUBLIC, codec=CHOICE),
        Field("delay_s", "--restart-delay", ".delay", "Delay", FREE, PUBLIC, codec=DURATION),
        Field("max_attempts", "--restart-max-attempts", ".max_attempts", "MaxAttempts", FREE, PUBLIC, codec=COUNT),
        Field("window_s", "--restart-window", ".window", "Window", FREE, PUBLIC, codec=DURATION),
    ),
    spec.Placement: (
        Field("constraints", "--constraint", "deploy.placement.constraints", "Constraints", CHECKED, PUBLIC, codec=LIST),
        Field("preferences", "--placement-pref", "deploy.placement.preferences", "Preferences", FREE, PUBLIC),
        Field("max_replicas", "--replicas-max-per-node", "deploy.placement.max_replicas_per_node", "MaxReplicas", FREE, PUBLIC, codec=COUNT),
        Field("platforms", "", "", "Platforms", FREE, PUBLIC),  # taken from the image's manifest
        Field("strategy", "--placement-strategy", "x-swarmpy.placement_strategy", "Strategy", FREE, PUBLIC, extension=True, codec=CHOICE),
        Field("volume_affinity", "--volume-affinity", "x-swarmpy.volume_affinity", "VolumeAffinity", FREE, PUBLIC, extension=True, codec=CHOICE),
    ),
    spec.NetworkAttachment: (
        Field("target", "--network name", ".", "Target", CHECKED, PUBLIC, codec=TEXT),
        Field("aliases", "--network alias", ".aliases", "Aliases", CHECKED, PUBLIC, codec=LIST),
        Field("driver_options", "", "", "DriverOpts", FREE, PRIVATE, codec=MAP),  # kept for Docker's clients
        # These three are for standalone containers.
        Field("address", "", "", "", REFUSED, PUBLIC),
        Field("links", "", "", "", REFUSED, PUBLIC),
        Field("mac_address", "", "", "", REFUSED, PUBLIC),
    ),
    spec.LogDriver: (
        Field("name", "--log-driver", ".driver", "Name", CHECKED, PUBLIC),
        Field("options", "--log-opt", ".options", "Options", FREE, SECRET),
    ),
    spec.ServiceMode: (
        Field("kind", "--mode", ".", "Replicated Global ReplicatedJob GlobalJob", FREE, PUBLIC),
        Field("replicas", "--replicas", "deploy.replicas", "Replicated.Replicas", FREE, PUBLIC),
        Field("max_concurrent", "--max-concurrent", "x-swarmpy.max_concurrent", "ReplicatedJob.MaxConcurrent", FREE, PUBLIC),
        Field("total_completions", "--replicas", "deploy.replicas", "ReplicatedJob.TotalCompletions", FREE, PUBLIC),
        Field("schedule", "--schedule", "x-swarmpy.schedule", "Schedule", FREE, PUBLIC, extension=True),
        Field("timeout_s", "--job-timeout", "x-swarmpy.timeout", "Timeout", FREE, PUBLIC, extension=True),
    ),
    spec.Schedule: (
        Field("cron", "--schedule", ".", "Cron", FREE, PUBLIC),
        Field("timezone", "--schedule-timezone", ".timezone", "Timezone", FREE, PUBLIC),
        Field("concurrency", "--schedule-concurrency", ".concurrency", "Concurrency", FREE, PUBLIC),
        Field("history", "--schedule-history-limit", ".history_limit", "HistoryLimit", FREE, PUBLIC),
    ),
    spec.UpdateConfig: (
        Field("parallelism", "--*-parallelism", ".parallelism", "Parallelism", FREE, PUBLIC, codec=COUNT),
        Field("delay_s", "--*-delay", ".delay", "Delay", FREE, PUBLIC, codec=DURATION),
        Field("failure_action", "--*-failure-action", ".failure_action", "FailureAction", FREE, PUBLIC, codec=CHOICE),
        Field("monitor_s", "--*-monitor", ".monitor", "Monitor", FREE, PUBLIC, codec=DURATION),
        Field("max_failure_ratio", "--*-max-failure-ratio", ".max_failure_ratio", "MaxFailureRatio", FREE, PUBLIC, codec=RATIO),
        Field("order", "--*-order", ".order", "Order", FREE, PUBLIC, codec=CHOICE),
        Field("is_said", "", "", "", FREE, PUBLIC),  # records what an Engine API client sent
    ),
    spec.OmittedSettings: (
        Field("update_order", "", "", "", FREE, PUBLIC),
        Field("update_failure_action", "", "", "", FREE, PUBLIC),
        Field("rollback_order", "", "", "", FREE, PUBLIC),
        Field("is_image_built", "", "", "", FREE, PUBLIC),
        Field("has_restart_policy", "", "", "", FREE, PUBLIC),
        Field("file_defaults", "", "", "", FREE, PUBLIC, level=14),
    ),
    spec.FileDefaults: (
        Field("replicas", "", "", "", FREE, PUBLIC),
        Field("lacks_restart_policy", "", "", "", FREE, PUBLIC),
        Field("is_image_held", "", "", "", FREE, PUBLIC),
        Field("dropped_permissions", "", "", "", FREE, PUBLIC),
    ),
    spec.EndpointSpec: (
        Field("mode", "--endpoint-mode", ".", "Mode", FREE, PUBLIC),
        Field("ports", "--publish", "ports", "Ports", FREE, PUBLIC),
    ),
    spec.PortSpec: (
        Field("target", "--publish target", ".target", "TargetPort", FREE, PUBLIC),
        Field("published", "--publish published", ".published", "PublishedPort", CHECKED, PUBLIC),
        Field("transport", "--publish protocol", ".protocol", "Protocol", FREE, PUBLIC),
        Field("app_protocol", "--publish protocol", ".app_protocol", "Protocol", FREE, PUBLIC, extension=True),
        Field("mode", "--publish mode", ".mode", "PublishMode", FREE, PUBLIC),
        Field("name", "--publish name", ".name", "Name", FREE, PUBLIC),
        Field("address", "--publish", ".host_ip", "Address", FREE, PUBLIC, extension=True),
        Field("proxy_protocol", "--publish proxy-protocol", ".x-proxy-protocol", "ProxyProtocol", FREE, PUBLIC, extension=True),
        Field("allow", "--publish allow", ".x-allow", "Allow", FREE, PUBLIC, extension=True),
        Field("publish", "--expose", "expose", "PublishMode", CHECKED, PUBLIC),
    ),
    RouteSpec: (
        Field("host", "--route", ".host", "Host", CHECKED, PRIVATE),
        Field("port", "--route", ".port", "Port", FREE, PRIVATE),
        Field("path", "--route", ".path", "Path", FREE, PRIVATE),
        Field("tls", "--route tls", ".tls", "TLS", FREE, PRIVATE),
        Field("tls_secret", "--route tls", ".tls", "TLS", CHECKED, PRIVATE),
        Field("strip_prefix", "--route strip-prefix", ".strip_prefix", "StripPrefix", FREE, PRIVATE, codec=BOOL),
        Field("redirect_from", "--route redirect-from", ".redirect_from", "RedirectFrom", CHECKED, PRIVATE),
        Field("allow", "--route allow", ".allow", "Allow", FREE, PRIVATE),
        Field("basic_auth", "--route basic-auth", ".basic_auth", "BasicAuth", CHECKED, PRIVATE, codec=TEXT),
        Field("hsts_s", "--route hsts", ".hsts", "HSTS", FREE, PRIVATE, codec=DURATION),
        Field("timeout_s", "--route timeout", ".timeout", "Timeout", FREE, PRIVATE, codec=DURATION),
        Field("maintenance", "--route maintenance", ".maintenance", "Maintenance", FREE, PRIVATE, codec=BOOL),
        Field("sticky", "--route sticky", ".sticky", "Sticky", FREE, PRIVATE, codec=BOOL),
        Field("backend_tls", "--route scheme=https", ".scheme", "Scheme", FREE, PRIVATE),
        Field("http2", "--route http2=false", ".http2", "DisableHTTP2", FREE, PRIVATE),
        Field("prefers_http2", "--route http2=true", ".http2", "PreferHTTP2", FREE, PRIVATE, codec=BOOL),
        Field("keep_redirects", "--route keep-redirects", ".keep_redirects", "KeepRedirects", FREE, PRIVATE, codec=BOOL),
        Field("request_headers", "--route request-header", ".request_headers", "RequestHeaders", FREE, ENVIRONMENT, codec=LIST),
        Field("response_headers", "--route response-header", ".response_headers", "ResponseHeaders", FREE, PRIVATE, codec=LIST),
        Field("compress", "--route compress", ".compress", "Compress", FREE, PRIVATE, codec=BOOL),
        Field("redirects", "--route redirect", ".redirects", "Redirects", FREE, PRIVATE),
        Field("rate_limit", "--route rate-limit", ".rate_limit", "RateLimit", FREE, PRIVATE),
        Field("error_page", "--route error-page", ".error_page", "ErrorPage", CHECKED, PRIVATE, codec=TEXT),
        Field("maintenance_page", "--route maintenance-page", ".maintenance_page", "MaintenancePage", CHECKED, PRIVATE, codec=TEXT),
        Field("forward_auth", "--route forward-auth", ".forward_auth", "ForwardAuth", FREE, PRIVATE),
        Field("auth_headers", "--route auth-header", ".auth_headers", "AuthHeaders", FREE, PRIVATE, codec=LIST),
    ),
    RedirectSpec: (
        Field("source", "--route redirect", ".", "Source", FREE, PRIVATE),
        Field("target", "--route redirect", ".", "Target", FREE, PRIVATE),
        Field("status", "--route redirect", ".", "Status", FREE, PRIVATE),
    ),
    RateLimitSpec: (
        Field("requests", "--route rate-limit", ".", "Requests", FREE, PRIVATE),
        Field("period_s", "--route rate-limit", ".", "Period", FREE, PRIVATE),
    ),
    ForwardAuthSpec: (
        Field("service", "--route forward-auth", ".", "Service", CHECKED, PRIVATE),
        Field("port", "--route forward-auth", ".", "Port", FREE, PRIVATE),
        Field("path", "--route forward-auth", ".", "Path", FREE, PRIVATE),
    ),
    RolloutPolicy: (
        Field("deadline_s", "--update-deadline", ".deadline", "Deadline", FREE, PRIVATE, LIVE, codec=DURATION),
        Field("canary_tasks", "--update-canary", ".canary", "CanaryTasks", FREE, PRIVATE, LIVE, codec=COUNT),
        Field("canary_ratio", "--update-canary", ".canary", "CanaryRatio", FREE, PRIVATE, LIVE, codec=RATIO),
        Field("canary_weight", "--update-canary-weight", ".canary_weight", "CanaryWeight", FREE, PRIVATE, LIVE, codec=RATIO),
        Field("promote_after_s", "--update-promote", ".promote", "PromoteAfter", FREE, PRIVATE, LIVE, codec=DURATION),
        Field("max_error_ratio", "--update-max-errors", ".max_errors", "MaxErrorRatio", FREE, PRIVATE, LIVE, codec=RATIO),
        Field("max_latency_s", "--update-max-latency", ".max_latency", "MaxLatency", FREE, PRIVATE, LIVE, codec=DURATION),
        # The hook runs in the version's own task template, and so has no more access than the service.
        Field("before_update", "--before-update", "x-swarmpy.before_update", "BeforeUpdate", FREE, PRIVATE, VERSION),
    ),
    UpdateHook: (
        Field("command", "--before-update", ".command", "Command", FREE, SECRET, codec=LIST),
        Field("timeout_s", "--before-update-timeout", ".timeout", "Timeout", FREE, PRIVATE, codec=DURATION),
    ),
    AutoscalingPolicy: (
        Field("min_replicas", "--replicas-min", ".min", "MinReplicas", FREE, PRIVATE, codec=COUNT),
        Field("max_replicas", "--replicas-max", ".max", "MaxReplicas", FREE, PRIVATE, codec=COUNT),
        Field("cpu_ratio", "--scale-on cpu", ".cpu", "CPURatio", FREE, PRIVATE, codec=RATIO),
        Field("requests_per_s", "--scale-on requests", ".requests", "RequestsPerSecond", FREE, PRIVATE),
        Field("connections", "--scale-on connections", ".connections", "Connections", FREE, PRIVATE, codec=COUNT),
        Field("idle_after_s", "--idle-after", ".idle_after", "IdleAfter", FREE, PRIVATE, codec=DURATION),
        Field("scale_down_after_s", "--scale-down-after", ".scale_down_after", "ScaleDownAfter", FREE, PRIVATE, codec=DURATION),
    ),
    BackupPolicy: (
        Field("schedule", "--backup-schedule", ".schedule", "Schedule", FREE, PRIVATE, codec=TEXT),
        Field("keep_s", "--backup-keep", ".keep", "Keep", FREE, PRIVATE, codec=DURATION),
        Field("mode", "--backup-mode", ".mode", "Mode", FREE, PRIVATE),
        Field("target", "--backup-target", ".target", "Target", FREE, PRIVATE, codec=TEXT),
        # Both commands run in the service's own containers, and so have no more access than the service.
        Field("dump_command", "--backup-dump", ".dump", "Dump", FREE, SECRET, codec=LIST),
        Field("restore_command", "--backup-restore", ".restore", "Restore", FREE, SECRET, codec=LIST),
        Field("max_pause_s", "--backup-max-pause", ".max_pause", "MaxPause", FREE, PRIVATE, codec=DURATION),
        Field("exclude", "--backup-exclude", ".exclude", "Exclude", FREE, PRIVATE, codec=LIST),
        Field("include", "--backup-include", ".include", "Include", FREE, PRIVATE, codec=LIST),
        Field("is_tested", "--backup-test", ".test", "Test", FREE, PRIVATE, codec=BOOL, level=14),
    ),
}
"""The rows of each struct in a service spec."""
# fmt: on


@functools.cache
def fields_of(struct: type) -> tuple[Field, ...]:
    """Return the table's row for every field of a struct.

    A field that the table lacks gets a row that forbids deployers to set it and hides its value.
    """
    rows = FIELDS.get(struct, ())
    known = {row.name for row in rows}
    return (*rows, *(Field(name, "", "", "", REFUSED, UNCLASSIFIED) for name in defaults(struct) if name not in known))


@functools.cache
def defaults(struct: type) -> Mapping[str, Any]:
    """Return the default of each field of a struct, or `msgspec.NODEFAULT` if it is required."""
    return {
        field.name: field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        for field in msgspec.structs.fields(struct)
    }


@functools.cache
def nested_structs(struct: type) -> Mapping[str, type]:
    """Return the struct type of each field that holds a struct, an optional struct or a tuple of structs."""
    inner = {field.name: (*typing.get_args(field.type), field.type)[0] for field in msgspec.structs.fields(struct)}
    return {name: kind for name, kind in inner.items() if isinstance(kind, type) and issubclass(kind, msgspec.Struct)}


def sensitivities(struct: type, field: Field) -> set[Sensitivity]:
    """Return the sensitivity of a struct's field and of all fields below it."""
    nested = nested_structs(struct).get(field.name)
    below = [sensitivities(nested, row) for row in fields_of(nested)] if nested else []
    return {field.sensitivity}.union(*below)


def paths_in_use(value: msgspec.Struct, prefix: str = "") -> Iterator[str]:
    """Yield the dotted path of each field, at any depth, that does not have its default value."""
    for name, default in defaults(type(value)).items():
        if (child := getattr(value, name)) != default:
            yield prefix + name
            for item in child if isinstance(child, tuple) else (child,):
                if isinstance(item, msgspec.Struct):
                    yield from paths_in_use(item, f"{prefix}{name}.")


@functools.cache
def fields_by_path() -> Mapping[str, Field]:
    """Return every row by its dotted path in a service spec, such as `update.delay_s`, with its full flag and key."""
    return dict(_rows_below(spec.ServiceSpec, "", "", ""))


def _rows_below(struct: type, prefix: str, parent_flag: str, parent_key: str) -> Iterator[tuple[str, Field]]:
    for row in fields_of(struct):
        flag = row.flag.replace("--*", parent_flag.removesuffix("-*"))
        key = ((parent_key + row.key).strip(".") or ".") if row.key.startswith(".") else row.key
        yield prefix + row.name, row._replace(flag=flag, key=key)
        if nested := nested_structs(struct).get(row.name):
            yield from _rows_below(nested, f"{prefix}{row.name}.", flag, key)
