"""Conversion of Compose services to service specs. The only I/O is reading env files."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from swarmpy.compose import values
from swarmpy.compose.builds import (
    ComposeBuild,
    StackImage,
    group_builds,
    has_build,
    parse_builds,
    without_build_secrets,
)
from swarmpy.compose.configs_secrets import DATA_KINDS, StackConfigOrSecret, parse_data_declarations, used_data
from swarmpy.compose.dependencies import convert_to_jobs, validate_dependencies
from swarmpy.compose.diagnostics import StackDiagnostic, StackDiagnostics
from swarmpy.compose.diff.compose_keys import compose_key
from swarmpy.compose.files.dotenv import WatchedVariables
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.fixed_addresses import reserve_fixed_addresses
from swarmpy.compose.key_paths import node_at
from swarmpy.compose.networks import (
    StackNetwork,
    parse_attachments,
    parse_networks,
    span_bridge_networks,
    used_networks,
)
from swarmpy.compose.order import StackService
from swarmpy.compose.pull_policy import PullPolicy
from swarmpy.compose.references import with_link_aliases, with_volumes_from
from swarmpy.compose.schema import check_schema, is_bare_service
from swarmpy.compose.service.container import StackConversionContext, child_mapping, container_spec, parse_log_driver
from swarmpy.compose.service.extensions import parse_autoscaling, parse_backup, parse_rollout_policy
from swarmpy.compose.service.mode import force_stop_first, omitted_settings, parse_service_mode
from swarmpy.compose.service.plain_fields import with_plain_keys
from swarmpy.compose.service.ports import check_port_conflicts, parse_ports
from swarmpy.compose.service.routes import check_route_conflicts, parse_routes
from swarmpy.compose.service.shorthands import RESTART_CONDITIONS, expand_shorthands
from swarmpy.compose.service.volumes import parse_stack_volumes
from swarmpy.compose.unquoted_scalars import unquoted_number_warnings
from swarmpy.compose.volume_switch import AmbiguousVolume, ambiguous_volumes
from swarmpy.compose.warning_format import format_warnings
from swarmpy.errors import Problem, invalid
from swarmpy.model.base import replace_fields
from swarmpy.model.cluster import constraints
from swarmpy.model.spec.service_spec import (
    IMAGE_LABEL,
    STACK_LABEL,
    EndpointSpec,
    Placement,
    Resources,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import EndpointMode, FailureAction, Runtime
from swarmpy.model.validate import validate_service
from swarmpy.util.units import format_duration

Keys = dict[str, YamlNode]

_STACK_NAME: Final = re.compile(r"[a-z0-9A-Z](?:[-_A-Za-z0-9]*[A-Za-z0-9])?")


@dataclass(frozen=True)
class ConvertedStack:
    """A converted stack: its services (which refer to networks by name), networks, secrets and configs.

    `remarks` are warnings, with file and line, about keys that behave differently than in `docker compose up`. `images`
    are the images that the stack builds. Until a deploy fills in the built image, their services have the `image` from
    the file, or none.
    """

    services: list[StackService]
    networks: list[StackNetwork]
    data: tuple[StackConfigOrSecret, ...] = ()
    remarks: tuple[str, ...] = ()
    ambiguous_volumes: tuple[AmbiguousVolume, ...] = ()
    images: tuple[StackImage, ...] = ()
    is_for_swarm: bool = False


def convert(
    document: YamlNode,
    stack: str,
    *,
    directory: Path,
    environ: Mapping[str, str],
    found: Iterable[StackDiagnostic] = (),
    strict: bool = False,
    compose_volumes: Mapping[str, YamlNode] | None = None,
    shell: Mapping[str, str] | None = None,
    build: bool = False,
    variable_warnings: Mapping[str, StackDiagnostic] | None = None,
    fallbacks: Mapping[str, str] | None = None,
) -> ConvertedStack:
    """Convert a merged Compose document to the specs of the stack named `stack`.

    Args:
        found: errors and warnings from loading the document.
        directory: the base directory for env files.
        environ: supplies environment variables that are listed without a value.
        strict: treat warnings as errors.
        compose_volumes: repeated volume declarations as Compose would merge them.
        shell: the caller's environment, if `environ` also holds the variables of `.env`.
        build: the images will be built, so errors in `build` sections count.
        variable_warnings: for each variable name, a warning to report if that variable is used.
        fallbacks: values for the unset variables that a service inherits, or that its env files use without a default.

    Raises:
        SwarmError: INVALID_ARGUMENT, listing every error with its file and line.
    """
    check_stack_name(stack)
    found = chain(found, check_schema(document), unquoted_number_warnings(document))
    diagnostics = StackDiagnostics(found, is_for_swarm=(is_for_swarm := _is_for_swarm(document)))
    diagnostics.raise_if_structural()
    environ = WatchedVariables(environ, variable_warnings or {}, diagnostics)
    services = child_mapping(document.mapping, "services")
    _check_not_empty(document, diagnostics)
    builds = _parse_builds(document, directory, environ, diagnostics, build=build)
    document, services = without_build_secrets(document), with_volumes_from(convert_to_jobs(services), diagnostics)
    runtime = _parse_runtime(document, Runtime.CONTAINER, "", diagnostics)
    networks = parse_networks(document, stack, diagnostics)
    data = {
        kind.key: parse_data_declarations(document, kind, stack, directory, environ, diagnostics) for kind in DATA_KINDS
    }
    context = StackConversionContext(
        *(stack, directory, environ, runtime, networks, parse_stack_volumes(document, stack, diagnostics), data),
        _full_names(stack, services),
        shell=environ if shell is None else shell,
        fallbacks=fallbacks or {},
    )
    converted = [_convert_service(name, node, context, diagnostics) for name, node in services.items()]
    converted = validate_dependencies(with_link_aliases(converted, services, diagnostics), services, diagnostics)
    specs = {service.short: service.spec for service in converted}
    declared = reserve_fixed_addresses(span_bridge_networks(networks.values(), specs.values()), converted, diagnostics)
    _check_whole_stack(specs, services, diagnostics, strict=strict)
    attached_networks = used_networks(declared, (s.spec.task.networks for s in converted))
    ambiguous = tuple(ambiguous_volumes(context.volumes, compose_volumes or {}))
    required_data, remarks = _required_data(data, specs.values()), format_warnings(diagnostics.warnings)
    images = group_builds(stack, builds, converted)
    return ConvertedStack(converted, attached_networks, required_data, remarks, ambiguous, images, is_for_swarm)


def check_stack_name(stack: str) -> None:
    if not _STACK_NAME.fullmatch(stack) or len(stack) > 63:
        raise invalid(f'invalid stack name "{stack}": use letters, digits, - and _, at most 63 characters')


def _is_for_swarm(document: YamlNode) -> bool:
    """Guess whether a document was written for Docker Swarm, by whether any of its services has a `deploy` key.

    `deploy.resources` does not count, because it is also how Compose sets limits. The document need not be valid.
    """
    services = node_at(document, "services").value
    members = (service.value for service in services.values()) if isinstance(services, dict) else ()
    deploys = (keys["deploy"].value for keys in members if isinstance(keys, dict) and "deploy" in keys)
    return any(not isinstance(deploy, dict) or deploy.keys() != {"resources"} for deploy in deploys)


def _check_not_empty(document: YamlNode, diagnostics: StackDiagnostics) -> None:
    if not any(child_mapping(document.mapping, key) for key in ("services", *(kind.key for kind in DATA_KINDS))):
        if not diagnostics.has_error_at("services"):
            diagnostics.error(document, "", _no_services_message(document))
        diagnostics.raise_if_any()


def _check_whole_stack(
    specs: dict[str, ServiceSpec], services: dict[str, YamlNode], diagnostics: StackDiagnostics, *, strict: bool
) -> None:
    """Check the services against each other, and raise all errors that have been found."""
    check_port_conflicts(specs, services, diagnostics)
    check_route_conflicts(specs, services, diagnostics)
    if strict:
        diagnostics.make_strict()
    diagnostics.raise_if_any()


def _parse_builds(
    document: YamlNode, directory: Path, environ: Mapping[str, str], diagnostics: StackDiagnostics, *, build: bool
) -> dict[str, ComposeBuild]:
    """Parse the `build` sections.

    If `build` is false, they are used only to find the services that share an image, and their errors are ignored.
    """
    if build:
        return parse_builds(document, directory, environ, diagnostics)
    for name, node in child_mapping(document.mapping, "services").items():
        if has_build(node) and "image" in node.mapping:
            diagnostics.warn(node.mapping["build"], f"services.{name}.build", "is ignored: add --build to build it")
    return parse_builds(document, directory, environ, _DiscardedDiagnostics())


class _DiscardedDiagnostics(StackDiagnostics):
    """Diagnostics that discard all errors, so that even the limit on the number of errors cannot stop a deploy."""

    def extend(self, found: Iterable[StackDiagnostic]) -> None:
        pass

    def error(self, node: YamlNode, path: str, message: str) -> None:
        pass


def _required_data(
    data: Mapping[str, Mapping[str, StackConfigOrSecret]], specs: Collection[ServiceSpec]
) -> tuple[StackConfigOrSecret, ...]:
    """Return the stack's own secrets and configs, plus the external ones that its services use."""
    seen = used_data(specs)
    return tuple(
        declared
        for kind, of_kind in data.items()
        for declared in of_kind.values()
        if declared.spec is not None or (kind, declared.name) in seen
    )


def _no_services_message(document: YamlNode) -> str:
    """Return the error for a document without services, with a hint if it uses Compose v1's top-level services."""
    bare = [name for name, node in document.mapping.items() if is_bare_service(name, node)]
    return "there are no services" + (f": add `services:` above {bare[0]}, and indent what follows" if bare else "")


def _check_spec(
    spec: ServiceSpec, node: YamlNode, path: str, source_keys: Mapping[str, str], diagnostics: StackDiagnostics
) -> None:
    """Validate a spec and report each problem at the Compose key that it came from.

    Args:
        source_keys: see `compose_key`.
    """
    for problem in _find_problems(spec, node, source_keys):
        if problem.path in ("task.container.image", "task.container.command"):
            continue  # already reported as missing, or not required
        key = compose_key(problem.path, spec, source_keys)
        if problem.path.endswith(".driver_options") and diagnostics.has_error_at("volumes"):
            continue  # already reported for the volume
        if diagnostics.has_error_at(f"{path}.{key}") or (
            key.endswith(".test") and diagnostics.has_error_at(f"{path}.ports")
        ):
            continue  # caused by another error
        diagnostics.error(node_at(node, key), f"{path}.{key}".rstrip("."), problem.message)


def _find_problems(spec: ServiceSpec, node: YamlNode, source_keys: Mapping[str, str]) -> list[Problem]:
    """Validate a spec. A canary may write to a path of the project if that is sent, which the managers check later."""
    problems, container = list(validate_service(spec)), spec.task.container
    if not spec.release.has_canary:
        return problems
    keys = (source_keys.get(f"task.container.mounts[{number}]", "") for number in range(len(container.mounts)))
    mounts = tuple(
        replace(mount, read_only=True) if node_at(node, f"{key}.source").relative_path else mount
        for mount, key in zip(container.mounts, keys, strict=True)
    )
    as_sent = replace(spec, task=replace(spec.task, container=replace(container, mounts=mounts)))
    remaining = validate_service(as_sent)
    return [problem for problem in problems if problem in remaining or not problem.path.startswith("release.canary")]


def _parse_runtime(node: YamlNode, default: Runtime, path: str, diagnostics: StackDiagnostics) -> Runtime:
    extension = child_mapping(node.mapping, "x-swarmpy")
    found = diagnostics.read(extension, "runtime", f"{path}.x-swarmpy".lstrip("."), values.choice(Runtime))
    return default if found is None else found


def _full_names(stack: str, services: Iterable[str]) -> dict[str, str]:
    """Return the services' names in the swarm. Each must be one DNS label, so dots become dashes if that is free."""
    dashed = {short: short.replace(".", "-") for short in services}
    users = Counter(dashed.values())
    return {short: f"{stack}_{short if users[name] > 1 else name}" for short, name in dashed.items()}


def _convert_service(
    name: str, node: YamlNode, context: StackConversionContext, diagnostics: StackDiagnostics
) -> StackService:
    path = f"services.{name}"
    node = expand_shorthands(node, path, diagnostics)
    keys = node.mapping
    deploy, extension = child_mapping(keys, "deploy"), child_mapping(keys, "x-swarmpy")
    source_keys: dict[str, str] = {}
    ports = parse_ports(keys, path, source_keys, diagnostics)
    labels = diagnostics.read(deploy, "labels", f"{path}.deploy", values.labels) or {}
    mode = diagnostics.read(deploy, "endpoint_mode", f"{path}.deploy", _parse_endpoint_mode)
    task = _convert_task(node, path, context, source_keys, diagnostics)
    spec = ServiceSpec(
        name=context.full_names[name],
        labels={
            **labels,
            STACK_LABEL: context.stack,
            **({IMAGE_LABEL: task.container.image} if "image" in keys else {}),
        },
        task=task,
        mode=parse_service_mode(keys, path, diagnostics),
        update=_parse_update_config(
            child_mapping(deploy, "update_config"), f"{path}.deploy.update_config", diagnostics
        ),
        rollback=_parse_update_config(
            child_mapping(deploy, "rollback_config"), f"{path}.deploy.rollback_config", diagnostics
        ),
        endpoint=replace_fields(EndpointSpec(ports=ports), mode=mode),
        routes=parse_routes(extension, path, context.data, context.full_names, diagnostics),
        release=parse_rollout_policy(keys, path, source_keys, diagnostics),
        autoscaling=parse_autoscaling(keys, path, diagnostics),
        backup=parse_backup(keys, path, diagnostics),
        omitted=omitted_settings(keys),
    )
    spec = with_plain_keys(spec, keys, path, diagnostics)
    spec = force_stop_first(spec, deploy, f"{path}.deploy", diagnostics)
    _check_spec(spec, node, path, source_keys, diagnostics)
    before = diagnostics.read(keys, "depends_on", path, values.depends_on) or {}
    return StackService(
        name,
        spec,
        after=tuple(before),
        after_healthy=tuple(short for short, condition in before.items() if condition != values.STARTED),
        after_completed=tuple(short for short, condition in before.items() if condition == values.COMPLETED),
        docker_env=context.docker_env[path],
        blank_in_shell=context.blank_in_shell[path],
        node=node,
        source_keys=source_keys,
        volumes_from=tuple(
            text.partition(":")[0] for _, text in diagnostics.read_each(keys, "volumes_from", path, values.text)
        ),
        pull_policy=diagnostics.read(keys, "pull_policy", path, values.pull_policy, idle=True) or PullPolicy.DEFAULT,
        if_too_few_nodes=diagnostics.read(extension, "if_too_few_nodes", f"{path}.x-swarmpy", values.text) or "",
    )


def _parse_preferences(keys: Keys, path: str, diagnostics: StackDiagnostics) -> tuple[str, ...]:
    found = []
    for key, (node, entry) in diagnostics.read_each(keys, "preferences", path, lambda node: (node, node.mapping)):
        spread = diagnostics.read(entry, "spread", f"{path}.{key}", values.text)
        if preference := constraints.normalize_preference(f"spread={spread}"):
            found.append(preference)
        else:
            diagnostics.warn(
                node, f"{path}.{key}", f"is ignored: tasks can only be spread over node labels, not {spread}"
            )
    return tuple(found)


def _parse_endpoint_mode(node: YamlNode) -> EndpointMode | None:
    """Parse `endpoint_mode`, case-insensitively."""
    return values.choice(EndpointMode)(YamlNode(values.text(node).lower(), node.location))


def _parse_constraints(node: YamlNode, context: StackConversionContext) -> tuple[str, ...]:
    """Parse placement constraints into their stored form, adding the stack prefix to the stack's service names."""

    def named(short: str) -> str:
        return context.full_names.get(short, short)

    return tuple(
        constraints.map_service_names(constraints.normalize_constraint(text), named) for text in values.strings(node)
    )


def _convert_task(
    node: YamlNode,
    path: str,
    context: StackConversionContext,
    source_keys: dict[str, str],
    diagnostics: StackDiagnostics,
) -> TaskSpec:
    keys = node.mapping
    runtime = _parse_runtime(node, context.runtime, path, diagnostics)
    container = container_spec(keys, path, context, source_keys, diagnostics)
    if runtime is Runtime.PROCESS:
        if container.open_stdin:
            container = replace_fields(container, open_stdin=False)
            diagnostics.warn(keys["stdin_open"], f"{path}.stdin_open", "is ignored: process services have no stdin")
        if "image" in keys:
            diagnostics.error(keys["image"], f"{path}.image", "a process service has no image: remove it")
        if not container.command and not container.args:
            diagnostics.error(node, path, "a process service needs a command")
        if has_build(node):
            diagnostics.warn(keys["build"], f"{path}.build", "is ignored: a process service has no image")
    elif not container.image and not has_build(node) and not diagnostics.has_error_at(f"{path}.image"):
        needs = "it needs an image, or `x-swarmpy: {runtime: process}` to run plain processes"
        diagnostics.error(node, path, needs)
    networks = parse_attachments(node, path, runtime, context.networks, diagnostics)
    if isinstance((named := keys.get("networks", node)).value, dict) and named is not node:
        source_keys.update(
            (f"task.networks[{number}]", f"networks.{name}") for number, name in enumerate(named.mapping)
        )
    deploy = child_mapping(keys, "deploy")
    resources = child_mapping(deploy, "resources")
    limits = _parse_resources(child_mapping(resources, "limits"), f"{path}.deploy.resources.limits", diagnostics)
    return TaskSpec(
        runtime=runtime,
        container=container,
        limits=limits,
        reservations=_parse_reservations(resources, limits, f"{path}.deploy.resources", diagnostics),
        restart=_parse_restart_policy(
            child_mapping(deploy, "restart_policy"), f"{path}.deploy.restart_policy", diagnostics
        ),
        placement=_parse_placement(keys, path, context, diagnostics),
        networks=networks,
        log_driver=parse_log_driver(keys, path, diagnostics),
    )


def _parse_placement(
    keys: dict[str, YamlNode], path: str, context: StackConversionContext, diagnostics: StackDiagnostics
) -> Placement:
    deploy = child_mapping(keys, "deploy")
    placement = child_mapping(deploy, "placement")
    return with_plain_keys(
        Placement(),
        keys,
        path,
        diagnostics,
        constraints=diagnostics.read(
            placement, "constraints", f"{path}.deploy.placement", partial(_parse_constraints, context=context)
        ),
        preferences=_parse_preferences(placement, f"{path}.deploy.placement", diagnostics),
        max_replicas=_parse_max_replicas(deploy, f"{path}.deploy", diagnostics),
    )


def _parse_max_replicas(deploy: Keys, path: str, diagnostics: StackDiagnostics) -> int | None:
    """Parse `max_replicas_per_node`. In global modes it is ignored with a warning."""
    keys = child_mapping(deploy, "placement")
    max_replicas = diagnostics.read(keys, "max_replicas_per_node", f"{path}.placement", values.integer())
    if max_replicas and "mode" in deploy and str(deploy["mode"].value).startswith("global"):
        message = f"is ignored: {deploy['mode'].value} mode has one task on each node"
        diagnostics.warn(keys["max_replicas_per_node"], f"{path}.placement.max_replicas_per_node", message)
        return None
    return max_replicas


def _parse_reservations(resources: Keys, limits: Resources, path: str, diagnostics: StackDiagnostics) -> Resources:
    """Parse resource reservations. A memory reservation above the limit is capped, with a warning."""
    keys, path = child_mapping(resources, "reservations"), f"{path}.reservations"
    found = _parse_resources(keys, path, diagnostics)
    if not 0 < limits.memory_bytes < found.memory_bytes:
        return found
    diagnostics.warn(keys["memory"], f"{path}.memory", "is lowered to the memory limit: a task cannot use more")
    return replace_fields(found, memory_bytes=limits.memory_bytes)


def _parse_resources(keys: Keys, path: str, diagnostics: StackDiagnostics) -> Resources:
    pids = diagnostics.read(keys, "pids", path, values.pids)
    generic = diagnostics.read(keys, "generic_resources", path, values.generic_resources)
    return with_plain_keys(Resources(), keys, path, diagnostics, pids=pids, generic=generic)


def _parse_restart_policy(keys: Keys, path: str, diagnostics: StackDiagnostics) -> RestartPolicy:
    given = keys["condition"].value if "condition" in keys else None
    equivalent = RESTART_CONDITIONS.get(given) if isinstance(given, str) else None
    if equivalent is not None:
        diagnostics.warn(
            keys["condition"],
            f"{path}.condition",
            f"is treated as {equivalent}: {given} is a value of the service's restart key",
        )
        keys = {**keys, "condition": YamlNode(equivalent, keys["condition"].location)}
    return with_plain_keys(RestartPolicy(), keys, path, diagnostics)


def _parse_update_config(keys: Keys, path: str, diagnostics: StackDiagnostics) -> UpdateConfig:
    action = diagnostics.read(keys, "failure_action", path, values.choice(FailureAction))
    if action is FailureAction.ROLLBACK and path.endswith(".rollback_config"):
        action = FailureAction.PAUSE
        diagnostics.warn(
            keys["failure_action"], f"{path}.failure_action", "is treated as pause: a rollback cannot be rolled back"
        )
    monitor_s = _parse_monitor_s(keys, path, diagnostics)
    return with_plain_keys(UpdateConfig(), keys, path, diagnostics, failure_action=action, monitor_s=monitor_s)


def _parse_monitor_s(keys: Keys, path: str, diagnostics: StackDiagnostics) -> float | None:
    """Parse the `monitor` period of an update or rollback. 0 selects the default, as in Docker."""
    found = diagnostics.read(keys, "monitor", path, values.duration_s)
    if found == 0:
        default = format_duration(UpdateConfig().monitor_s)
        diagnostics.warn(
            keys["monitor"],
            f"{path}.monitor",
            f"is treated as {default}, as in Docker: remove it, or set how long new tasks must stay up",
        )
    return found or None
