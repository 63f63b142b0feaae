"""The flags of `service create` and `service update`, as a table."""

from __future__ import annotations

from typing import Final

from swarmpy.cli.flags import health, isolation
from swarmpy.cli.flags.flag import Flag


def _probe_flags() -> tuple[Flag, ...]:
    return (
        health.COMMAND_FLAG,
        Flag("health-http", "[:PORT]/PATH", "HTTP health check: a path that returns 200-399 while the task is healthy"),
        Flag(
            "health-tcp", "PORT", "TCP health check: a target port that accepts connections while the task is healthy"
        ),
        *health.TIMING_FLAGS,
        Flag("no-healthcheck", "", "Disable the image's health check"),
        Flag(
            "ready-cmd", "COMMAND", "Shell command to run as the readiness check; only ready tasks receive connections"
        ),
        Flag("ready-http", "[:PORT]/PATH", "HTTP readiness check: a path that returns 200-399 while the task is ready"),
        Flag("ready-tcp", "PORT", "TCP readiness check: a target port that accepts connections once the task is ready"),
        Flag("ready-interval", "DURATION", "Time between readiness checks (default: 1s)"),
    )


def _rollout_flags(kind: str) -> tuple[Flag, ...]:
    actions = "pause|continue|rollback" if kind == "update" else "pause|continue"
    return (
        Flag(f"{kind}-delay", "DURATION", f"Delay between task {kind}s (default: 0s)"),
        Flag(f"{kind}-failure-action", actions, f"Action on {kind} failure (default: pause)"),
        Flag(
            f"{kind}-max-failure-ratio",
            "RATIO",
            f"Failure ratio to tolerate during the {kind}, from 0 to 1 (default: 0)",
        ),
        Flag(f"{kind}-monitor", "DURATION", f"Time to monitor each task for failure after its {kind} (default: 5s)"),
        Flag(f"{kind}-order", "start-first|stop-first", f"Order of operations during the {kind} (default: stop-first)"),
        Flag(f"{kind}-parallelism", "NUMBER", f"Maximum number of simultaneous task {kind}s, 0 for all (default: 1)"),
    )


_RELEASE_FLAGS: Final = (
    Flag("update-canary", "NUMBER|PERCENT|all|none", "Tasks that try a new version first; all is blue-green"),
    Flag(
        "update-canary-weight", "PERCENT|auto", "Share of the traffic for the canaries (default: auto, by task count)"
    ),
    Flag("update-promote", "DURATION|manual", "When to promote the canaries (default: manual)"),
    Flag("update-max-errors", "PERCENT|none", "Roll back if a larger share of the new version's HTTP requests fails"),
    Flag("update-max-latency", "DURATION|none", "Roll back if the new version's HTTP responses take longer"),
    Flag("update-deadline", "DURATION", "Time without progress after which an update fails (default: 10m)"),
)

_AUTOSCALING_FLAGS: Final = (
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

SCALAR_FLAGS: Final = (
    Flag("before-update", "COMMAND", "Command to run once in a new version before it is rolled out; empty for none"),
    Flag("before-update-timeout", "DURATION", "Maximum time for the --before-update command (default: 5m)"),
    Flag("detach", "", "Exit immediately instead of waiting for the service to converge", short="d"),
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
    Flag("max-concurrent", "NUMBER", "Maximum number of concurrent tasks of a replicated job, 0 for all (default: 0)"),
    Flag("no-resolve-image", "", "Do not query the registry for the image digest; same as --resolve-image never"),
    Flag("oom-score-adj", "NUMBER", "Out-of-memory score adjustment, -1000 to 1000"),
    Flag("quiet", "", "Suppress progress output", short="q"),
    Flag("read-only", "", "Mount the container's root filesystem as read-only"),
    Flag(
        "placement-strategy",
        "spread|binpack",
        "Schedule tasks on the least loaded (spread) or the most loaded (binpack) node",
    ),
    Flag(
        "volume-affinity",
        "prefer|require|none",
        "Keep tasks on the node with their local volumes (default: require for per-slot volumes, else prefer)",
    ),
    Flag("replicas", "NUMBER", "Number of tasks; for a job, the number of completions (default: 1)"),
    Flag("replicas-max-per-node", "NUMBER", "Maximum number of tasks per node, 0 for unlimited"),
    Flag("reserve-cpu", "CPUS", "CPUs to reserve per task"),
    Flag("reserve-memory", "BYTES", "Memory to reserve per task"),
    Flag("resolve-image", "always|changed|never", "When to query the registry for the image digest"),
    Flag("restart-condition", "any|on-failure|none", "When to restart a stopped task (default: any)"),
    Flag(
        "restart-delay", "DURATION", "Delay before restarting a task (default: none at first, then backing off to 30s)"
    ),
    Flag("restart-max-attempts", "NUMBER", "Maximum number of restarts of a task, 0 for unlimited"),
    Flag("restart-window", "DURATION", "Time window in which restarts are counted"),
    *_rollout_flags("rollback"),
    Flag("schedule", "CRON", "Cron schedule of a job, such as '*/5 * * * *'; empty for none"),
    Flag(
        "schedule-concurrency",
        "forbid|allow|replace",
        "What to do if a run is due while the previous one is still active (default: forbid)",
    ),
    Flag("schedule-history-limit", "NUMBER", "Number of past runs to keep (default: 5)"),
    Flag("schedule-timezone", "ZONE", "Time zone of the schedule, such as Europe/Berlin (default: UTC)"),
    Flag("stop-grace-period", "DURATION", "Time to wait after the stop signal before killing a task (default: 10s)"),
    Flag("stop-signal", "SIGNAL", "Signal to stop a task (default: SIGTERM)"),
    Flag(
        "tls",
        "acme|internal|secret:NAME|off",
        "Certificate source for the routes in this command, or else for all of the service's routes (default: acme)",
    ),
    Flag("tty", "", "Allocate a pseudo-TTY", short="t"),
    *_rollout_flags("update"),
    *_RELEASE_FLAGS,
    *_AUTOSCALING_FLAGS,
    Flag("user", "NAME|UID[:GROUP|GID]", "User to run as", short="u"),
    Flag("with-registry-auth", "", "Send your registry credentials from `swarmpy login` to the nodes"),
    Flag("workdir", "DIR", "Working directory", short="w"),
)

LIST_FLAGS: Final = (
    *isolation.LIST_FLAGS,
    Flag("config", "CONFIG", "Config to mount: NAME, or source=NAME,target=PATH,uid=0,gid=0,mode=0444", many=True),
    Flag("dns", "ADDRESS", "DNS server", many=True),
    Flag("dns-option", "OPTION", "DNS resolver option", many=True),
    Flag("dns-search", "DOMAIN", "DNS search domain", many=True),
    Flag("host", "NAME:ADDRESS", "Host-to-IP mapping in /etc/hosts", many=True),
    Flag("mount", "MOUNT", "Filesystem mount: type=bind|volume|tmpfs,source=...,target=...", many=True),
    Flag("secret", "SECRET", "Secret to mount: NAME, or source=NAME,target=PATH,uid=0,gid=0,mode=0444", many=True),
    Flag("sysctl", "NAME=VALUE", "Namespaced kernel parameter", many=True),
    Flag("constraint", "EXPRESSION", "Placement constraint, such as node.labels.zone==a", many=True),
    Flag(
        "placement-pref",
        "spread=LABEL",
        "Placement preference: spread tasks evenly over the values of node.labels.NAME",
        many=True,
    ),
    Flag("container-label", "KEY=VALUE", "Container label", many=True),
    Flag("env", "KEY[=VALUE]", "Environment variable", short="e", many=True),
    Flag("expose", "PORT[/PROTOCOL]", "Unpublished port, reachable only through the service name", many=True),
    Flag(
        "generic-resource", "KIND=NUMBER", "Generic resource to reserve, as declared in a node's node.toml", many=True
    ),
    Flag("group", "GROUP", "Supplementary group of the task's user", many=True),
    Flag("label", "KEY=VALUE", "Service label", short="l", many=True),
    Flag("network", "NETWORK", "Network to attach to: NAME, or name=NAME,alias=ALIAS", many=True),
    Flag("publish", "PORT", "Published port: [PUBLISHED:]TARGET[/PROTOCOL][,OPTION=VALUE...]", short="p", many=True),
    Flag(
        "route",
        "ROUTE",
        "HTTPS route: HOST[/PATH]:PORT[,OPTION...], with the options tls=MODE, strip-prefix, redirect-from=HOST, "
        "allow=CIDR, basic-auth=SECRET, hsts[=DURATION], timeout=DURATION, maintenance, sticky, scheme=https, "
        "http2=false and keep-redirects",
        many=True,
    ),
    Flag("ulimit", "NAME=SOFT[:HARD]", "Ulimit for the task's processes", many=True),
)

# These have no -add/-rm pairs: --cap-add undoes --cap-drop, and vice versa.
CAPABILITY_FLAGS: Final = (
    Flag("cap-add", "CAPABILITY", "Add a Linux capability, or ALL", many=True),
    Flag("cap-drop", "CAPABILITY", "Drop a Linux capability, or ALL", many=True),
)

CREATE_ONLY_FLAGS: Final = (
    Flag("env-file", "FILE", "Read environment variables from a file", many=True),
    Flag("mode", "replicated|global|replicated-job|global-job", "Service mode (default: replicated)"),
    Flag("name", "NAME", "Service name"),
    Flag("process", "", "Run host processes instead of containers; the arguments are the command"),
)

UPDATE_ONLY_FLAGS: Final = (
    Flag("args", "COMMAND", "Replace the arguments (for a host process, the command)"),
    Flag("force", "", "Replace all tasks even if nothing changed"),
    Flag("image", "IMAGE", "Replace the image"),
    Flag("no-privileged", "", "Turn off privileged mode"),
    Flag("rollback", "", "Roll back to the previous spec"),
)

UNSUPPORTED_FLAGS: Final = "credential-spec= isolation=default"


def _add_and_rm_flags(flag: Flag) -> tuple[Flag, Flag]:
    removed = {
        "publish": "[PUBLISHED:]TARGET[/PROTOCOL]",
        "expose": "TARGET[/PROTOCOL]",
        "constraint": "EXPRESSION",
        "mount": "TARGET",
        "route": "HOST[/PATH]",
        "host": "NAME:ADDRESS",
        "device": "TARGET",
        "device-cgroup-rule": "RULE",
    }
    effect = "added, or changed in the given options" if flag.name == "route" else "added or replaced"
    return (
        Flag(f"{flag.name}-add", flag.metavar, f"{flag.help} ({effect})", many=True),
        Flag(
            f"{flag.name}-rm",
            removed.get(flag.name, "NAME"),
            f"Remove one of the service's --{flag.name} values",
            many=True,
        ),
    )


CREATE_FLAGS: Final = (*SCALAR_FLAGS, *LIST_FLAGS, *CAPABILITY_FLAGS, *CREATE_ONLY_FLAGS)
UPDATE_FLAGS: Final = (
    *SCALAR_FLAGS,
    *(half for flag in LIST_FLAGS for half in _add_and_rm_flags(flag)),
    *CAPABILITY_FLAGS,
    *UPDATE_ONLY_FLAGS,
)
