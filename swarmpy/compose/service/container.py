"""Conversion of a Compose service to a `ContainerSpec`: image, command, environment, health checks and isolation."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial, reduce
from pathlib import Path
from typing import Final

from swarmpy.compose import values
from swarmpy.compose.configs_secrets import CONFIG, SECRET, StackConfigOrSecret, parse_file_references
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.dotenv import chain_variables, read_service_variables, read_variables
from swarmpy.compose.files.limits import YamlExpansionBudget
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.compose.networks import StackNetwork
from swarmpy.compose.service.isolation import parse_init, parse_isolation, parse_sysctls
from swarmpy.compose.service.plain_fields import with_plain_keys
from swarmpy.compose.service.secret_variables import with_secret_variables
from swarmpy.compose.service.volumes import StackVolumes, parse_mounts
from swarmpy.compose.unquoted_scalars import docker_scalar_text
from swarmpy.compose.warning_format import join_words
from swarmpy.errors import invalid
from swarmpy.model.base import replace_fields
from swarmpy.model.logs.log_options import DRIVERS, drop_ignored_options
from swarmpy.model.spec.service_spec import HEALTHCHECK_TYPES, ContainerSpec, Healthcheck, LogDriver
from swarmpy.model.states import Runtime
from swarmpy.model.validate.isolation import MAX_DNS_SERVERS, is_hostname
from swarmpy.parsing.gpus import ALL_GPUS, GpuRequest, build_gpu_request, parse_gpu_count, with_gpus
from swarmpy.parsing.normalization import normalize_log_driver
from swarmpy.parsing.pairs import merge_env, parse_env

Keys = dict[str, YamlNode]

READY_INTERVAL_S: Final = 1.0


@dataclass(frozen=True)
class StackConversionContext:
    """State shared by all services of a stack during conversion.

    `shell` is the part of `environ` that does not come from `.env`. `docker_env` collects, by service path, the
    environment values that the Docker CLI would parse differently, and `blank_in_shell` those that it would fill in.
    `full_names` has each service's name in the swarm, by its name in the file. For `fallbacks`, see `convert`.
    """

    stack: str
    directory: Path
    environ: Mapping[str, str]
    runtime: Runtime
    networks: Mapping[str, StackNetwork]
    volumes: StackVolumes
    data: Mapping[str, Mapping[str, StackConfigOrSecret]]
    full_names: Mapping[str, str] = field(default_factory=dict)
    budget: YamlExpansionBudget = field(default_factory=YamlExpansionBudget)
    shell: Mapping[str, str] = field(default_factory=dict)
    fallbacks: Mapping[str, str] = field(default_factory=dict)
    docker_env: dict[str, dict[str, str]] = field(default_factory=dict)
    blank_in_shell: dict[str, dict[str, str]] = field(default_factory=dict, repr=False)


def child_mapping(keys: Keys, name: str) -> Keys:
    return keys[name].mapping if name in keys else {}


def container_spec(
    keys: Keys, path: str, context: StackConversionContext, source_keys: dict[str, str], diagnostics: StackDiagnostics
) -> ContainerSpec:
    """Build a service's `ContainerSpec`, recording each mount's Compose key in `source_keys`."""
    extension = child_mapping(keys, "x-swarmpy")
    if "image" in keys and "entrypoint" in keys and keys["entrypoint"].value in ("", []):
        message = "is empty, which clears the image's entrypoint; Docker keeps it"
        diagnostics.warn_swarm_users(keys["entrypoint"], f"{path}.entrypoint", message)
    container = with_plain_keys(
        ContainerSpec(env=_parse_environment(keys, path, context, diagnostics)),
        keys,
        path,
        diagnostics,
        image=diagnostics.read(keys, "image", path, values.image),
        command=diagnostics.read(keys, "entrypoint", path, values.entrypoint),
        args=diagnostics.read(keys, "command", path, values.command),
        user=diagnostics.read(keys, "user", path, values.user),
        groups=diagnostics.read(keys, "group_add", path, values.strings),
        labels=_parse_labels(keys, path, context, diagnostics),
        healthcheck=_parse_probe(keys, "healthcheck", path, Healthcheck(), diagnostics),
        readiness=_parse_probe(
            extension, "readiness", f"{path}.x-swarmpy", Healthcheck(interval_s=READY_INTERVAL_S), diagnostics
        ),
        primary=_parse_probe(extension, "primary", f"{path}.x-swarmpy", Healthcheck(), diagnostics),
        hostname=_parse_hostname(keys, path, diagnostics),
        init=parse_init(keys, path, diagnostics),
        hosts=_parse_extra_hosts(keys, path, diagnostics),
        dns=_parse_dns_servers(keys, path, diagnostics),
        dns_options=diagnostics.read(keys, "dns_opt", path, values.one_or_more),
        dns_search=diagnostics.read(keys, "dns_search", path, values.one_or_more),
        mounts=parse_mounts(keys, path, context.volumes, context.directory, source_keys, diagnostics),
        secrets=parse_file_references(keys, path, SECRET, context.data["secrets"], diagnostics),
        configs=parse_file_references(keys, path, CONFIG, context.data["configs"], diagnostics),
        cap_add=diagnostics.read(keys, "cap_add", path, values.capabilities),
        cap_drop=diagnostics.read(keys, "cap_drop", path, values.capabilities),
        sysctls=parse_sysctls(keys, path, diagnostics),
        ulimits=diagnostics.read(keys, "ulimits", path, values.ulimits),
        oom_score_adj=diagnostics.read(keys, "oom_score_adj", path, values.integer(lowest=-1000)),
        isolation=parse_isolation(keys, path, context.directory, diagnostics),
    )
    container = with_secret_variables(container, keys, path, context.data["secrets"], source_keys, diagnostics)
    return reduce(with_gpus, parse_gpu_requests(keys, path, diagnostics), container)


def _parse_hostname(keys: Keys, path: str, diagnostics: StackDiagnostics) -> str | None:
    """Parse `hostname`. An invalid one, often caused by an unset variable, is ignored with a warning."""
    name = diagnostics.read(keys, "hostname", path, values.text)
    if not name or is_hostname(name):
        return name
    diagnostics.warn(keys["hostname"], f"{path}.hostname", f'is ignored: "{name}" is not a valid hostname')
    return None


def _parse_dns_servers(keys: Keys, path: str, diagnostics: StackDiagnostics) -> tuple[str, ...] | None:
    """Parse `dns`, dropping with a warning any servers beyond the resolver's limit."""
    found = diagnostics.read(keys, "dns", path, values.one_or_more)
    for extra in (found or ())[MAX_DNS_SERVERS:]:
        diagnostics.warn(
            keys["dns"], f"{path}.dns", f"ignores {extra}: resolvers use at most {MAX_DNS_SERVERS} servers"
        )
    return found and found[:MAX_DNS_SERVERS]


def _parse_extra_hosts(keys: Keys, path: str, diagnostics: StackDiagnostics) -> tuple[str, ...] | None:
    """Parse `extra_hosts`. As in Docker, entries without an address are skipped."""
    found = diagnostics.read(keys, "extra_hosts", path, values.hosts)
    if found is None:
        return None
    node, path = keys["extra_hosts"], f"{path}.extra_hosts"
    for number, item in enumerate(node.items if isinstance(node.value, list) else ()):
        if not {":", "="} & set(entry := values.text(item)):
            diagnostics.warn(item, f"{path}[{number}]", f'is ignored: "{entry}" is not NAME:ADDRESS')
    kept = []
    for entry in found:
        name, _, address = entry.partition(":")
        if address and is_hostname(name):
            kept.append(entry)
        else:
            reason = "is not a valid hostname" if address else "has no address"
            diagnostics.warn(node, path, f'ignores "{name}", which {reason}')
    return tuple(kept)


def _parse_labels(
    keys: Keys, path: str, context: StackConversionContext, diagnostics: StackDiagnostics
) -> dict[str, str] | None:
    """Return a service's container labels. `labels` overrides `label_file`."""
    own = diagnostics.read(keys, "labels", path, values.labels)
    read = partial(read_variables, budget=context.budget)
    files = diagnostics.read(keys, "label_file", path, values.env_files(context.directory, {}, read, context.budget))
    return own if files is None else {**files, **(own or {})}


def _parse_environment(
    keys: Keys, path: str, context: StackConversionContext, diagnostics: StackDiagnostics
) -> tuple[str, ...]:
    """Return a service's environment. `environment` overrides `env_file`, whose values may refer to it."""
    docker_env = context.docker_env.setdefault(path, {})

    def read(file: Path, known: Mapping[str, str]) -> Mapping[str, str]:
        found = read_service_variables(file, known, context.budget, context.fallbacks)
        if others := [name for name in found.others if name not in explicit]:
            docker_env.update((name, found.verbatim[name]) for name in others)
            message = (
                f"reads {join_words(others)} from {file.name} as Compose does, expanding variables and removing quotes "
                "and comments; Docker reads values verbatim"
            )
            diagnostics.warn_swarm_users(keys["env_file"], f"{path}.env_file", message)
        return found.values

    def entries(node: YamlNode) -> tuple[str, ...]:
        given = values.env_entries(node)
        for name, child in node.value.items() if isinstance(node.value, dict) else ():
            if (text := docker_scalar_text(child.written)) != child.written:
                docker_env[name] = text
        spaced = dict.fromkeys(entry for entry in given if any(map(str.isspace, entry.partition("=")[0])))
        for entry in spaced:
            name, colon, value = entry.partition("=")[0].partition(": ")
            reason = f"write {name}={value}" if colon and "=" not in entry else "a variable name cannot contain spaces"
            diagnostics.warn(node, f"{path}.environment", f'ignores "{name}{colon}{value}": {reason}')
        inherited = chain_variables(context.environ, context.fallbacks)
        return parse_env((entry for entry in given if entry not in spaced), inherited, keep_unset=True)

    own = diagnostics.read(keys, "environment", path, entries) or ()
    explicit = {entry.partition("=")[0] for entry in own}
    known = chain_variables(context.environ, dict(entry.split("=", 1) for entry in own if "=" in entry))
    files = (
        diagnostics.read(keys, "env_file", path, values.env_files(context.directory, known, read, context.budget)) or {}
    )
    from_files = tuple(f"{name}={value}" for name, value in files.items())
    env = merge_env(from_files, own)
    blank = (name for name, equals, value in (entry.partition("=") for entry in env) if equals and not value)
    context.blank_in_shell[path] = {name: context.shell[name] for name in blank if context.shell.get(name)}
    return env


def _parse_probe(
    parent: Keys, key: str, path: str, default: Healthcheck, diagnostics: StackDiagnostics
) -> Healthcheck | None:
    if key not in parent:
        return None
    keys = parent[key].mapping
    path = f"{path}.{key}"
    check = with_plain_keys(default, keys, path, diagnostics)
    if diagnostics.read(keys, "disable", path, values.boolean):
        return Healthcheck(test=("NONE",))
    test = keys.get("test")
    if test is not None and test.value == []:
        test = None  # keep the image's check, as in Docker
    if key == "healthcheck" and test is not None and isinstance(test.value, list) and not _is_test(test):
        diagnostics.warn(
            test,
            f"{path}.test",
            f"is ignored, so the health check is disabled: start the list with {HEALTHCHECK_TYPES[0]}",
        )
        return Healthcheck(test=("NONE",))
    if test is not None and test.value == "":
        diagnostics.warn(test, f"{path}.test", "is empty, so the health check is disabled")
        return Healthcheck(test=("NONE",))
    return replace_fields(check, test=None if test is None else diagnostics.read(keys, "test", path, _parse_test))


def _parse_test(node: YamlNode) -> tuple[str, ...]:
    if not isinstance(node.value, list):
        return ("CMD-SHELL", values.text(node))
    if not _is_test(node):
        raise invalid(f"a list must start with one of {', '.join(HEALTHCHECK_TYPES)}")
    arguments = values.strings(node)
    return arguments[:2] if arguments[0] == "CMD-SHELL" else arguments  # a shell would treat the rest as $0, $1, ...


def _is_test(node: YamlNode) -> bool:
    """Return whether a health check list starts with a valid test type, such as CMD."""
    return bool(node.items) and node.items[0].value in HEALTHCHECK_TYPES


def parse_gpu_requests(keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics) -> list[GpuRequest]:
    """Parse all of a service's GPU requests."""
    if "gpus" in keys and not isinstance(keys["gpus"].value, list):
        found = diagnostics.read(keys, "gpus", path, _parse_gpu_request_count)
        return [] if found is None else [found]
    each = diagnostics.read_each(keys, "gpus", path, _parse_gpu_request)
    for name in ("deploy", "resources", "reservations"):
        path, keys = f"{path}.{name}", keys[name].mapping if name in keys else {}
    return [request for _, request in (*each, *diagnostics.read_each(keys, "devices", path, _parse_gpu_request))]


def _parse_gpu_request_count(node: YamlNode) -> GpuRequest:
    return build_gpu_request("", parse_gpu_count(values.text(node)), (), ())


def _parse_gpu_request(node: YamlNode) -> GpuRequest:
    keys = node.mapping
    ids, capabilities = (values.strings(keys[name]) if name in keys else () for name in ("device_ids", "capabilities"))
    number = parse_gpu_count(values.text(keys["count"])) if "count" in keys else ALL_GPUS
    return build_gpu_request(values.text(keys["driver"]) if "driver" in keys else "", number, ids, capabilities)


def parse_log_driver(keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics) -> LogDriver:
    """Parse a service's log driver. An unsupported driver falls back to the default, which keeps logs on the node."""
    logging = keys["logging"].mapping if "logging" in keys else {}
    path = f"{path}.logging"
    name = normalize_log_driver(diagnostics.read(logging, "driver", path, values.text) or "")
    options = diagnostics.read(logging, "options", path, values.labels) or {}
    if name and name not in DRIVERS:
        message = f"is ignored: no node has the log driver {name}, so the logs stay on the nodes"
        diagnostics.warn(logging["driver"], f"{path}.driver", message)
        return LogDriver()
    if name == "none" and options:
        diagnostics.warn(logging["options"], f"{path}.options", "are ignored: the none driver stores no logs")
        return LogDriver(name)
    kept, warnings = drop_ignored_options(options)
    for option, message in warnings.items():
        diagnostics.warn(node_at(logging["options"], option), f"{path}.options.{option}", message)
    return LogDriver(name, kept)
