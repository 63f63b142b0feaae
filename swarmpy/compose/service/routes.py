"""A Compose service's `x-swarmpy.routes`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from swarmpy.compose import values
from swarmpy.compose.configs_secrets import StackConfigOrSecret
from swarmpy.compose.diagnostics import StackDiagnostics, attribute_errors_to, did_you_mean
from swarmpy.compose.files.restrictions import without_lifted
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.errors import invalid
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.route_claims import RouteClaims, auth_port_problem
from swarmpy.parsing import routes

_PLURAL_KEYS: Final = ("request-header", "response-header", "redirect", "auth-header")
_DATA_FIELDS: Final = {
    "tls_secret": "secret",
    "basic_auth": "secret",
    "error_page": "config",
    "maintenance_page": "config",
}


def parse_routes(
    extension: dict[str, YamlNode],
    path: str,
    data: Mapping[str, Mapping[str, StackConfigOrSecret]],
    services: Mapping[str, str],
    diagnostics: StackDiagnostics,
) -> tuple[RouteSpec, ...]:
    """Parse the routes in a service's `x-swarmpy`.

    Args:
        data: the stack's `secrets` and `configs`, by their names in the file.
        services: the full names of the stack's services, by their names in the file.
    """
    parse = partial(_parse_route, data=data, services=services)
    found = diagnostics.read_each(extension, "routes", f"{path}.x-swarmpy", parse)
    return routes.merge_routes((), [fields for _, fields in found])


def check_route_conflicts(
    specs: Mapping[str, ServiceSpec], services: Mapping[str, YamlNode], diagnostics: StackDiagnostics
) -> None:
    """Report conflicts between the routes of two services, which would otherwise fail partway through a deploy.

    Also report each auth service of the stack that a route cannot use.
    """
    claims, by_name = RouteClaims(), {spec.name: spec for spec in specs.values()}
    for name, spec in specs.items():
        auth_services = dict.fromkeys(route.forward_auth for route in spec.routes if route.forward_auth)
        auth_problems = (
            auth_port_problem(by_name[auth.service], auth.port) for auth in auth_services if auth.service in by_name
        )
        for conflict in filter(None, (*map(claims.conflict, spec.routes), *auth_problems)):
            key = "x-swarmpy.routes"
            diagnostics.error(node_at(services[name], key), f"services.{name}.{key}", conflict)
        claims.add(f"service {name}", spec.routes)


def _parse_route(
    node: YamlNode, data: Mapping[str, Mapping[str, StackConfigOrSecret]], services: Mapping[str, str]
) -> routes.RouteFields:
    node = without_lifted(node, data["secrets"])
    fields = (
        _parse_route_mapping(node.mapping) if isinstance(node.value, dict) else routes.parse_route(values.text(node))
    )
    for field in ("allow", "basic_auth", "forward_auth", "rate_limit"):
        if field in fields and not fields[field]:  # an unset variable must not open the route to everyone
            raise invalid(f"{field} is empty: give it a value, or remove it")
    for field, noun in _DATA_FIELDS.items():
        if short := fields.get(field):
            if short not in (declared := data[f"{noun}s"]):
                hint = did_you_mean(short, declared)
                raise invalid(f'the {noun} "{short}" is not declared: add it to the top-level {noun}s{hint}')
            fields[field] = declared[short].name
    if auth := fields.get("forward_auth"):
        fields["forward_auth"] = replace(auth, service=services.get(auth.service, auth.service))
    return fields


def _parse_route_mapping(keys: Mapping[str, YamlNode]) -> routes.RouteFields:
    if not {"host", "port"} <= keys.keys():
        raise invalid("a route needs a host and a port")
    fields: routes.RouteFields = {
        "host": routes.normalize_host(values.text(keys["host"])),
        "path": routes.normalize_path(values.text(keys["path"])) if "path" in keys else "/",
        "port": values.integer()(keys["port"]),
    }
    for name in routes.OPTION_NAMES:
        if (node := keys.get(name.replace("-", "_") + "s" * (name in _PLURAL_KEYS))) is not None:
            with attribute_errors_to(node):
                fields |= routes.parse_option(name, _option_texts(name, node))
    return fields


def _option_texts(name: str, node: YamlNode) -> Sequence[str]:
    """Return an option's values as a flag would have them. Headers may be a mapping, in which null removes one."""
    if name not in ("request-header", "response-header") or not isinstance(node.value, dict):
        return values.one_or_more(node)
    if bad := next((key for key in node.value if {":", "="} & set(key)), None):
        raise invalid(f"{bad[:70]!r} is not a header name: put a space after the colon")
    return [f"{key}:{'' if item.value is None else values.text(item)}" for key, item in node.value.items()]
