"""The flags of `service create` and `service update`, put together from the modules that apply them."""

from __future__ import annotations

from typing import Final

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.service.list_flags import CAPABILITY_FLAGS, LIST_FLAGS
from swarmpy.cli.service.mode import MODE_FLAGS
from swarmpy.cli.service.policy_flags import AUTOSCALING_FLAGS, BACKUP_FLAGS, ROLLOUT_POLICY_FLAGS, ROUTE_FLAG, TLS_FLAG
from swarmpy.cli.service.scalar_flags import SCALAR_FLAGS

_SPEC_FLAGS: Final = (
    *SCALAR_FLAGS,
    *CAPABILITY_FLAGS,
    *MODE_FLAGS,
    *ROLLOUT_POLICY_FLAGS,
    *AUTOSCALING_FLAGS,
    *BACKUP_FLAGS,
    TLS_FLAG,
)
_COMMON_FLAGS: Final = (
    *_SPEC_FLAGS,
    Flag("detach", "", "Exit immediately instead of waiting for the service to converge", short="d"),
    Flag("no-resolve-image", "", "Do not query the registry for the image digest; same as --resolve-image never"),
    Flag("quiet", "", "Suppress progress output", short="q"),
    Flag("resolve-image", "always|changed|never", "When to query the registry for the image digest"),
    Flag("with-registry-auth", "", "Send your registry credentials from `swarmpy login` to the nodes"),
)

CREATE_ONLY_FLAGS: Final = (
    Flag("env-file", "FILE", "Read environment variables from a file", many=True),
    Flag("mode", "replicated|global|replicated-job|global-job", "Service mode (default: replicated)"),
    Flag("name", "NAME", "Service name"),
    Flag("process", "", "Run host processes instead of containers; the arguments are the command"),
)

UPDATE_ONLY_FLAGS: Final = (
    Flag("allow-regressions", "", "Accept a version that stops doing what the previous one did"),
    Flag("args", "COMMAND", "Replace the arguments (for a host process, the command)"),
    Flag("force", "", "Replace all tasks even if nothing changed"),
    Flag("image", "IMAGE", "Replace the image"),
    Flag("no-backup", "", "Make no backups before the image changes"),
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


CREATE_FLAGS: Final = (*_COMMON_FLAGS, *LIST_FLAGS, ROUTE_FLAG, *CREATE_ONLY_FLAGS)
UPDATE_FLAGS: Final = (
    *_COMMON_FLAGS,
    *(half for flag in (*LIST_FLAGS, ROUTE_FLAG) for half in _add_and_rm_flags(flag)),
    *UPDATE_ONLY_FLAGS,
)
