"""The Compose file schema: which keys are supported, ignored with a warning, or rejected.

Keys that have no meaning in a swarm are ignored, as in Docker. Unknown keys, and keys that would be harmful to ignore,
are rejected with a reason. `x-*` (except `x-swarmpy`, `x-pre_deploy` and a secret's `x-command`), `version` and `name`
are accepted and have no effect; `files/misplaced_keys.py` warns about near misses of ours. The keys of spec fields come
from `swarmpy/model/spec/fields.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from swarmpy.compose.diagnostics import StackDiagnostic, did_you_mean
from swarmpy.compose.files.tree import YamlNode, not_a_mapping_message
from swarmpy.errors import SwarmError
from swarmpy.model.spec.fields import fields_by_path


class IgnoredKey(NamedTuple):
    """Marks a key that is ignored with a warning. `why` follows `is ignored: ` in the message."""

    why: str


class RejectedKey(NamedTuple):
    """Marks a key that is rejected. `why` follows the key path in the error message."""

    why: str


class CollectionItemSchema(NamedTuple):
    """The schema that applies to each member of a list or mapping.

    A member that is not itself a mapping is not checked against `keys`; the code that parses its value checks it. If
    `named` is set and the collection is written as a list, its items must be plain names.
    """

    keys: Keys
    named: bool = False


Keys = Mapping[str, "Keys | CollectionItemSchema | IgnoredKey | RejectedKey | None"]


def _field_keys(parent: str = "") -> Keys:
    """Return the schema of the Compose keys directly below `parent`, such as `deploy.`, from the table of spec fields.

    The keys have no rules here, because their parsers check their values.
    """
    paths = (field.key.removeprefix(parent) for field in fields_by_path().values() if field.key.startswith(parent))
    return dict.fromkeys(name for path in paths if (name := path.partition(".")[0]))


_HEALTHCHECK: Final[Keys] = {**_field_keys("healthcheck."), "disable": None}
_ROLLOUT: Final = _field_keys("deploy.update_config.")
_HOOK: Final[Keys] = {
    **_field_keys("x-swarmpy.before_update."),
    **dict.fromkeys(
        ("environment", "privileged", "user"),
        RejectedKey("is not supported: the hook runs with the service's settings"),
    ),
}
_GPUS: Final = CollectionItemSchema(dict.fromkeys(("driver", "count", "device_ids", "capabilities", "options")))
_DEPLOY: Final[Keys] = {
    **_field_keys("deploy."),
    "update_config": _ROLLOUT,
    "rollback_config": _ROLLOUT,
    "restart_policy": _field_keys("deploy.restart_policy."),
    "resources": {
        "limits": dict.fromkeys(("cpus", "memory", "pids")),
        "reservations": {
            **dict.fromkeys(("cpus", "memory")),
            "devices": _GPUS,
            "generic_resources": CollectionItemSchema({"discrete_resource_spec": dict.fromkeys(("kind", "value"))}),
        },
    },
    "placement": {
        **_field_keys("deploy.placement."),
        "preferences": CollectionItemSchema({"spread": None}),
    },
}
_NO_SUCH_LIMIT: Final = IgnoredKey("swarmpy has no such limit")
_CPU: Final = IgnoredKey("use deploy.resources.limits.cpus to limit CPU in a swarm")
_WINDOWS: Final = IgnoredKey("it is for Windows containers")
_OWN_ADDRESS: Final = IgnoredKey("each task is assigned its own address")
_IGNORED_KEYS: Final[Keys] = {
    "annotations": IgnoredKey("only labels are kept"),
    "blkio_config": _NO_SUCH_LIMIT,
    "cgroup_parent": IgnoredKey("each task has its own cgroup"),
    "cgroupns_mode": IgnoredKey("use cgroup"),
    **dict.fromkeys(("cpu_count", "cpu_percent", "cpu_period", "cpu_quota", "cpu_rt_period", "cpu_rt_runtime"), _CPU),
    **dict.fromkeys(("cpu_shares", "cpuset"), _CPU),
    "credential_spec": _WINDOWS,
    "domainname": IgnoredKey("put the fully qualified name in hostname if the program needs it"),
    "external_links": IgnoredKey("names resolve on shared networks; for an alias, give the other service `aliases`"),
    "isolation": _WINDOWS,
    "mac_address": _OWN_ADDRESS,
    **dict.fromkeys(("mem_swappiness", "memswap_limit", "oom_kill_disable", "storage_opt"), _NO_SUCH_LIMIT),
    "platform": IgnoredKey("each node pulls the image for its own platform"),
    "pull_refresh_after": IgnoredKey("only a deploy checks whether a tag has moved"),
    "use_api_socket": IgnoredKey("nodes have no Docker Engine socket to mount"),
    "userns_mode": IgnoredKey("containers share their node's user namespace"),
}
_REJECTED_KEYS: Final[Keys] = {
    "models": RejectedKey("is not supported, and the service would lack its model: run the model as a service"),
    "post_start": RejectedKey("is not supported, and the hook would not run: do its work in the command"),
    "pre_stop": RejectedKey("is not supported, and the hook would not run: do its work when the stop signal arrives"),
    "provider": RejectedKey("is not supported, and nothing would run: a service needs an image"),
}
_MOUNT: Final[Keys] = {
    **dict.fromkeys(("type", "source", "target", "read_only", "consistency")),
    "bind": {
        **dict.fromkeys(("propagation", "recursive", "create_host_path")),
        "selinux": IgnoredKey("swarmpy does not set SELinux labels"),
    },
    "volume": {
        **dict.fromkeys(("nocopy", "subpath")),
        "labels": IgnoredKey("set them on the volume, in the top-level volumes"),
    },
    "tmpfs": dict.fromkeys(("size", "mode")),
    "image": IgnoredKey("it is for image mounts, which are not supported"),
}
_FILE: Final = _field_keys("secrets.")
EXTENSION_SETTINGS: Final[Keys] = {
    **_field_keys("x-swarmpy."),
    "readiness": _HEALTHCHECK,
    "primary": _HEALTHCHECK,
    "routes": CollectionItemSchema(_field_keys("x-swarmpy.routes.")),
    "update": _field_keys("x-swarmpy.update."),
    "before_update": _HOOK,
    "autoscaling": _field_keys("x-swarmpy.autoscaling."),
    "backup": _field_keys("x-swarmpy.backup."),
    "if_too_few_nodes": None,
}
"""The keys of a service's `x-swarmpy`."""
_SERVICE: Final[Keys] = {
    **_field_keys(),
    **dict.fromkeys(("scale", "cpus", "mem_limit", "mem_reservation", "pids_limit", "restart")),
    **dict.fromkeys(("container_name", "label_file", "links", "network_mode", "pull_policy", "tmpfs", "volumes_from")),
    **dict.fromkeys(("attach", "develop")),  # these keys affect only Compose's own commands
    "build": None,  # see `check_build_schema`
    "gpus": _GPUS,
    **_IGNORED_KEYS,
    **_REJECTED_KEYS,
    "configs": CollectionItemSchema(_FILE),
    "depends_on": CollectionItemSchema(
        {"condition": None, "required": None, "restart": IgnoredKey("each service is updated independently")},
        named=True,
    ),
    "deploy": _DEPLOY,
    "devices": CollectionItemSchema(_field_keys("devices.")),
    "env_file": CollectionItemSchema(dict.fromkeys(("path", "required", "format"))),
    "healthcheck": _HEALTHCHECK,
    "logging": _field_keys("logging."),
    "networks": CollectionItemSchema(
        {
            **dict.fromkeys(("aliases", "ipv4_address")),
            **dict.fromkeys(("ipv6_address", "link_local_ips", "mac_address"), _OWN_ADDRESS),
            **dict.fromkeys(
                ("driver_opts", "gw_priority", "interface_name", "priority"), IgnoredKey("it is chosen by the node")
            ),
        },
        named=True,
    ),
    "ports": CollectionItemSchema(
        dict.fromkeys(("target", "published", "protocol", "mode", "host_ip", "name", "app_protocol"))
    ),
    "pre_start": None,  # a step may have any container key, so its own parser rejects the unsupported keys
    "secrets": CollectionItemSchema(_FILE),
    "volumes": CollectionItemSchema(_MOUNT),
    "x-pre_deploy": _HOOK,
    "x-swarmpy": EXTENSION_SETTINGS,
}
_BUILD: Final[Keys] = {
    **dict.fromkeys(("context", "dockerfile", "dockerfile_inline", "args", "target", "additional_contexts", "ssh")),
    **dict.fromkeys(("labels", "tags", "platforms", "network", "extra_hosts", "shm_size", "ulimits", "privileged")),
    **dict.fromkeys(("entitlements", "pull", "no_cache", "no_cache_filter", "cache_from", "cache_to")),
    **dict.fromkeys(("provenance", "sbom"), IgnoredKey("the swarm keeps no attestations")),
    "isolation": _WINDOWS,
    "secrets": CollectionItemSchema(
        {
            **dict.fromkeys(("source", "target")),
            **dict.fromkeys(("uid", "gid", "mode"), IgnoredKey("set it in the Dockerfile's RUN --mount")),
        }
    ),
}
_NETWORK: Final[Keys] = {
    **dict.fromkeys(("name", "external", "driver", "driver_opts", "labels", "internal", "attachable")),
    "enable_ipv4": IgnoredKey("every network has IPv4"),
    "enable_ipv6": None,
    "ipam": {
        "driver": None,
        "config": CollectionItemSchema(dict.fromkeys(("subnet", "gateway", "ip_range", "aux_addresses"))),
        **dict.fromkeys(("driver_opts", "options"), IgnoredKey("the default IPAM driver has no options")),
    },
}
_DRIVER: Final = RejectedKey(
    "is not supported, and the data would be missing: use a file or a secret's x-command, or create it beforehand"
)
_DATA: Final[Keys] = {
    **dict.fromkeys(("name", "external", "file", "content", "environment", "labels")),
    **dict.fromkeys(("driver", "driver_opts"), _DRIVER),
    "template_driver": None,
}
_DOCUMENT: Final[Keys] = {
    **dict.fromkeys(("version", "name")),
    "services": CollectionItemSchema(_SERVICE),
    "networks": CollectionItemSchema(_NETWORK),
    "volumes": CollectionItemSchema(dict.fromkeys(("name", "external", "driver", "driver_opts", "labels"))),
    "configs": CollectionItemSchema(_DATA),
    "secrets": CollectionItemSchema(_DATA),
    "jobs": RejectedKey(
        "is not supported, and they would not run: make each a service with `deploy: {mode: replicated-job}`, and give "
        "it `x-swarmpy: {schedule: CRON}` or a profile unless a deploy should run it"
    ),
    "models": _REJECTED_KEYS["models"],
    "x-swarmpy": {"runtime": None},
}


def is_bare_service(name: str, node: YamlNode) -> bool:
    """Return whether a top-level key looks like a service that belongs under `services`."""
    return name not in _DOCUMENT and isinstance(node.value, dict) and bool({"image", "build"} & node.value.keys())


def check_schema(document: YamlNode) -> Iterator[StackDiagnostic]:
    """Check a document against the schema, yielding warnings for ignored keys and errors for invalid ones."""
    if isinstance(document.value, dict) and {"apiVersion", "kind"} <= document.value.keys():
        message = "this is a Kubernetes manifest: use a Compose file with services"
        yield StackDiagnostic(document.location, "", message, is_structural=True)
        return
    yield from _check(document, _DOCUMENT, "")
    for kind in ("services", "networks", "volumes", "secrets", "configs"):
        try:
            members = document.mapping[kind].mapping if kind in document.mapping else {}
        except SwarmError as error:
            yield StackDiagnostic(document.location, kind, error.message, is_structural=True)
            continue
        for name, child in members.items():
            if "$" in name:
                instead = "" if kind == "services" else ", and put the variable in its name key"
                message = f": variables are only substituted in values, not in keys: use a fixed name{instead}"
                yield StackDiagnostic(child.location, f"{kind}.{name}", message)
            if not isinstance(child.value, dict | None):
                hint = "; indent it further if it belongs to the service above" if name in _SERVICE else ""
                message = not_a_mapping_message(child.value) + hint
                yield StackDiagnostic(child.location, f"{kind}.{name}", message, is_structural=True)


def check_build_schema(node: YamlNode, path: str) -> Iterator[StackDiagnostic]:
    """Check a `build` section. This is not part of `check_schema`, because its errors matter only with `--build`."""
    return _check(node, _BUILD, path)


def _check(node: YamlNode, keys: Keys, path: str) -> Iterator[StackDiagnostic]:
    if node.value is None:
        return
    if not isinstance(node.value, dict):
        message = f"{'' if path else 'a Compose file '}{not_a_mapping_message(node.value)}"
        yield StackDiagnostic(node.location, path, message, is_structural=True)
        return
    for name, child in node.value.items():
        child_path = f"{path}.{name}".lstrip(".")
        if keys is _SERVICE and name == "platform" and "build" in node.value:
            continue  # with `build`, this key selects the platform to build for
        if name in keys:
            yield from _check_value(child, keys[name], child_path)
        elif not name.startswith("x-") and (path or "services" in node.value or not is_bare_service(name, child)):
            yield StackDiagnostic(
                child.location,
                child_path,
                f"is not a key of a Compose file{_unknown_key_hint(name, child, keys, path)}",
            )


def _unknown_key_hint(name: str, value: YamlNode, keys: Keys, path: str) -> str:
    """Return a hint about what an unknown key was probably meant to be."""
    if name.isdecimal() and isinstance(value.value, int):
        return f": write {name}:{value.value} without a space"
    if not path and is_bare_service(name, value):
        return ": a service belongs under services"
    kinds = [
        kind for kind, rule in _DOCUMENT.items() if isinstance(rule, CollectionItemSchema) and _has(rule.keys, name)
    ]
    if not path and kinds:
        return f"; {name} belongs to one of the {' or '.join(kinds)}: indent it further"
    if path in ("x-swarmpy", "services.x-swarmpy") and ("x-swarmpy",) in _valid_parents(name, _SERVICE):
        return "; indent x-swarmpy further, to the level of a service's image"
    if path.startswith("services.") and path.count(".") == 1 and is_bare_service(name, value):
        return f": indent a service at the same level as {path.removeprefix('services.')}"
    if path.startswith("services.") and (parents := list(_valid_parents(name, _SERVICE))):
        _, service, *here = path.split(".")
        above = [parent for parent in parents if [*parent] == here[: len(parent)]]
        return f"; {name} belongs below {'.'.join(('services', service, *(above[-1:] or parents)[0]))}"
    return did_you_mean(name, keys)


def _has(keys: Keys, name: str) -> bool:
    return name in keys and not isinstance(keys[name], RejectedKey)


def _valid_parents(name: str, keys: Keys) -> Iterator[tuple[str, ...]]:
    """Yield the key paths within a service under which `name` is a valid key, shallowest first."""
    if name in keys:
        yield ()
    for key in ("deploy", "placement", "resources", "x-swarmpy"):
        rule = keys.get(key)
        if isinstance(rule, Mapping):
            yield from ((key, *rest) for rest in _valid_parents(name, rule))


def _check_value(
    node: YamlNode, rule: Keys | CollectionItemSchema | IgnoredKey | RejectedKey | None, path: str
) -> Iterator[StackDiagnostic]:
    """Yield the errors and warnings for a known key's value, according to its schema entry."""
    match rule:
        case None:
            return
        case IgnoredKey(reason) if node.value:
            yield StackDiagnostic(node.location, path, f"is ignored: {reason}", is_remark=True)
        case RejectedKey(reason) if node.value:
            yield StackDiagnostic(node.location, path, reason)
        case CollectionItemSchema(keys, named):
            for name, member in _members(node):
                if named and isinstance(node.value, list) and isinstance(member.value, dict):
                    message = "must be a name, not a mapping: remove the dashes to set options for each"
                    yield StackDiagnostic(member.location, f"{path}{name}", message)
                elif isinstance(member.value, dict):
                    yield from _check(member, keys, f"{path}{name}")
        case Mapping():
            yield from _check(node, rule, path)


def _members(node: YamlNode) -> Iterator[tuple[str, YamlNode]]:
    match node.value:
        case dict():
            yield from ((f".{name}", member) for name, member in node.value.items())
        case list():
            yield from ((f"[{number}]", member) for number, member in enumerate(node.value))
