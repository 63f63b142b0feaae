"""The classification of every field of every spec, and the check of a spec against it.

A field that is not listed must have its default value, so a new option is refused until someone classifies it here.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias

import msgspec

from swarmpy.model.allowlist import node_access
from swarmpy.model.allowlist.exceptions import Need
from swarmpy.model.autoscaling import AutoscalingPolicy
from swarmpy.model.config import ConfigSpec
from swarmpy.model.network import NetworkSpec
from swarmpy.model.release import ReleasePolicy, UpdateHook
from swarmpy.model.route import RouteSpec
from swarmpy.model.secret import SecretSpec
from swarmpy.model.spec import (
    ContainerSpec,
    DeviceMapping,
    EndpointSpec,
    FileReference,
    Healthcheck,
    Isolation,
    LogDriver,
    Mount,
    NetworkAttachment,
    Placement,
    PortSpec,
    Resources,
    RestartPolicy,
    Schedule,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    Ulimit,
    UpdateConfig,
)


class Fields:
    """The classes of one struct's fields, each given as space-separated names.

    Args:
        free: may have any value. Structs in such a field are checked by their own entry.
        checked: are examined by `needs`, or by `stack_access` if they name other objects.
        refused: must have their default value, like fields that are not listed at all.
    """

    def __init__(
        self,
        free: str = "",
        *,
        checked: str = "",
        refused: str = "",
        needs: Callable[[Any], Iterable[Need]] | None = None,
    ) -> None:
        self.permitted = frozenset((*free.split(), *checked.split()))
        self.refused = frozenset(refused.split())
        self.needs = needs


AllowList: TypeAlias = Mapping[type, Fields]

SPEC_FIELDS: Final[AllowList] = {
    ServiceSpec: Fields("task mode update rollback endpoint routes release autoscaling", checked="name labels"),
    TaskSpec: Fields(
        "container limits reservations restart placement networks log_driver force_update",
        checked="runtime",
        needs=node_access.task_needs,
    ),
    ContainerSpec: Fields(
        "image command args env workdir user groups tty init read_only stop_signal stop_grace_period_s drain_timeout_s "
        "healthcheck readiness hosts dns dns_search dns_options mounts secrets configs cap_drop isolation open_stdin",
        checked="hostname labels cap_add sysctls ulimits oom_score_adj",
        needs=node_access.container_needs,
    ),
    Isolation: Fields(
        "no_new_privileges shm_bytes",
        checked="privileged devices device_rules seccomp apparmor pid ipc uts cgroup runtime",
        needs=node_access.isolation_needs,
    ),
    DeviceMapping: Fields("target access", checked="source"),
    Ulimit: Fields("soft", checked="name hard"),
    Mount: Fields(
        "target",
        checked="type source read_only options driver driver_options labels",
        needs=node_access.mount_needs,
    ),
    # The managers reject a `payload` that belongs to another object than `source`.
    FileReference: Fields("target uid gid mode payload is_template", checked="source"),
    Healthcheck: Fields("test interval_s timeout_s retries start_period_s start_interval_s"),
    Resources: Fields("nano_cpus memory_bytes pids", checked="generic", needs=node_access.resource_needs),
    RestartPolicy: Fields("condition delay_s max_attempts window_s"),
    Placement: Fields("preferences max_replicas platforms strategy volume_affinity", checked="constraints"),
    NetworkAttachment: Fields(
        "driver_options",
        checked="target aliases",
        refused="address links mac_address",
        needs=node_access.attachment_needs,
    ),
    LogDriver: Fields("options", checked="name", needs=node_access.log_driver_needs),
    ServiceMode: Fields("kind replicas max_concurrent total_completions schedule"),
    Schedule: Fields("cron timezone concurrency history"),
    UpdateConfig: Fields("parallelism delay_s failure_action monitor_s max_failure_ratio order is_said"),
    EndpointSpec: Fields("mode ports"),
    PortSpec: Fields(
        "target transport app_protocol mode name address proxy_protocol",
        checked="published publish",
        needs=node_access.port_needs,
    ),
    RouteSpec: Fields(
        "port path tls strip_prefix allow hsts_s timeout_s maintenance sticky backend_tls http2 keep_redirects",
        checked="host redirect_from tls_secret basic_auth",
        needs=node_access.route_needs,
    ),
    ReleasePolicy: Fields(
        "deadline_s canary_tasks canary_ratio canary_weight promote_after_s max_error_ratio max_latency_s before_update"
    ),
    # A hook runs in the service's own task template, and so has no more access than the service.
    UpdateHook: Fields("command timeout_s"),
    AutoscalingPolicy: Fields(
        "min_replicas max_replicas cpu_ratio requests_per_s connections idle_after_s scale_down_after_s"
    ),
    NetworkSpec: Fields(
        "internal attachable options given",
        checked="name labels driver subnet gateway ip_range aux_addresses config_only config_from",
        needs=node_access.network_needs,
    ),
    # A template can read only the secrets, configs and environment of the task that mounts it.
    SecretSpec: Fields("data template_driver", checked="name labels"),
    ConfigSpec: Fields("data template_driver", checked="name labels"),
}
"""The allow-list for deployers, on which the socket profiles build."""

_UNCLASSIFIED: Final = Fields()


def find_needs(spec: msgspec.Struct, allow_list: AllowList = SPEC_FIELDS) -> Iterator[Need]:
    """Yield everything in a spec, at any depth, that the allow-list does not permit without an exception."""
    fields = allow_list.get(type(spec), _UNCLASSIFIED)
    for name, default in _defaults(type(spec)):
        value = getattr(spec, name)
        if value == default:
            continue
        if name not in fields.permitted:
            yield Need(name, name.replace("_", " "))
        elif isinstance(value, msgspec.Struct):
            yield from (need.under(name) for need in find_needs(value, allow_list))
        elif isinstance(value, tuple) and value and isinstance(value[0], msgspec.Struct):
            for number, item in enumerate(value):
                yield from (need.under(f"{name}[{number}]") for need in find_needs(item, allow_list))
    if fields.needs is not None:
        yield from fields.needs(spec)


@functools.cache
def _defaults(struct: type[msgspec.Struct]) -> tuple[tuple[str, object], ...]:
    return tuple(
        (field.name, field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory())
        for field in msgspec.structs.fields(struct)
    )
