"""`swarmpy service ls`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import is_default_table, list_options, show_list
from swarmpy.cli.output.summaries import (
    format_published_ports,
    format_replicas,
    format_restarts,
    image_or_command,
    image_or_command_header,
)
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.session import Session
from swarmpy.errors import invalid
from swarmpy.model.spec.labels import parse_label_filters
from swarmpy.model.states import ModeKind, enum_name
from swarmpy.parsing.choices import parse_choice
from swarmpy.util.ids import short_id
from swarmpy.util.units import human_duration

if TYPE_CHECKING:
    from swarmpy.client import ListedService, ServiceFilter
    from swarmpy.model.workload.service import Service

FILTERS = ("id", "name", "label", "mode", "stack")
_MODES: Final = {kind: enum_name(kind).replace("-", " ") for kind in ModeKind}


@click.command()
@filter_option
@list_options
@click.option("--no-trunc", is_flag=True, help="Do not truncate IDs and commands.")
@click.pass_obj
def ls(session: Session, filters: Sequence[str], format_: str, quiet: bool, no_trunc: bool) -> None:
    """List services."""
    wanted = parse_filters(filters, FILTERS)
    found = session.run(lambda client: client.services.list(build_service_filter(wanted)))
    show_services(session, found, format_=format_, quiet=quiet, no_trunc=no_trunc)


def show_services(
    session: Session, found: Sequence[ListedService], *, format_: str, quiet: bool, no_trunc: bool = False
) -> None:
    """Print the service list, sorted by name."""
    found = sorted(found, key=lambda listed: natural_sort_key(listed.service.name))
    columns = {
        "ID": "ID",
        "NAME": "Name",
        "MODE": "Mode",
        "REPLICAS": "Replicas",
        image_or_command_header(listed.service.spec.task for listed in found): "Image",
        "PORTS": "Ports",
    }
    if any(listed.service.spec.mode.schedule for listed in found):
        columns |= {"LAST RESULT": "LastResult", "LAST SUCCESS": "LastSuccess"}
    all_fields, now = not is_default_table(format_), session.now()
    rows = [_row(listed, no_trunc=no_trunc, all_fields=all_fields) | _job_fields(listed, now) for listed in found]
    show_list(session, columns, rows, format_=format_, quiet=quiet)


def _row(listed: ListedService, *, no_trunc: bool, all_fields: bool) -> dict[str, Any]:
    """Return a service's row. Fields that the default table omits are included only if `all_fields` is set."""
    service, spec = listed.service, listed.service.spec
    row: dict[str, Any] = {
        "ID": short_id(service.id, no_trunc=no_trunc),
        "Name": spec.name,
        "Mode": _MODES[spec.mode.kind],
        "Replicas": format_replicas(service, listed.status, ready=not all_fields),
        "Image": image_or_command(spec.task, no_trunc=no_trunc),
        "Ports": format_published_ports(service),
    }
    return row | _extra_fields(service) | {"Restarts": listed.status.restarts} if all_fields else row


def _job_fields(listed: ListedService, now: float) -> dict[str, str]:
    service, restarts = listed.service, listed.status.restarts
    if not service.spec.mode.kind.is_job:
        return {"LastResult": "", "LastSuccess": ""}
    results = service.run_summary
    last = results.last
    result = "none" if last is None else f"{enum_name(last.state)} {_ago(last.ended_at, now)}"
    if restarts and service.runs and service.runs[-1].is_active:
        result = f"retrying ({format_restarts(restarts)})"
    success = _ago(results.last_success_at, now) if results.last_success_at else "none"
    return {"LastResult": result, "LastSuccess": success}


def _ago(at: float, now: float) -> str:
    return f"{human_duration(max(0.0, now - at)).lower()} ago"


def _extra_fields(service: Service) -> dict[str, Any]:
    from swarmpy.docker_json.timestamps import format_timestamp
    from swarmpy.util.template.optional_fields import sorted_by_key

    return {
        "Labels": sorted_by_key(service.spec.labels),
        "Runtime": enum_name(service.spec.task.runtime),
        "CreatedAt": format_timestamp(service.created_at),
        "UpdatedAt": format_timestamp(service.updated_at),
    }


def build_service_filter(wanted: Mapping[str, tuple[str, ...]]) -> ServiceFilter:
    """Convert `--filter` values to a `ServiceFilter`."""
    from swarmpy.client import ServiceFilter
    from swarmpy.model.spec.service_spec import STACK_LABEL

    labels = parse_label_filters(wanted["label"])
    if len(wanted["stack"]) > 1:
        raise invalid("a service belongs to only one stack: use a single stack filter")
    for stack in wanted["stack"]:
        labels[STACK_LABEL] = stack
    modes = tuple(parse_choice(mode, ModeKind) for mode in wanted["mode"])
    return ServiceFilter(ids=wanted["id"], names=wanted["name"], labels=labels, modes=modes)
