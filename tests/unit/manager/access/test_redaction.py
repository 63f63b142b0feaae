"""Viewers, workers and restricted sockets get no text of a spec that may hold a password."""

import pytest
from msgspec import inspect

from swarmpy.docker_json.service import spec_document
from swarmpy.engine_api.redaction import SERVICE_SPEC_VIEW
from swarmpy.manager.access.redaction import redact
from swarmpy.manager.api import cluster_reads
from swarmpy.model.spec.fields import FIELDS, PRIVATE, PUBLIC
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import to_proto

SECRETS = {
    *("ContainerSpec.command", "ContainerSpec.args", "ContainerSpec.env", "Healthcheck.test", "UpdateHook.command"),
    *("LogDriver.options", "Mount.driver_options"),
}


def sample(info, field=""):
    """Return a value whose texts name their field."""
    match info:
        case inspect.StructType():
            name = info.cls.__name__
            return info.cls(**{one.name: sample(one.type, f"{name}.{one.name}") for one in info.fields})
        case inspect.UnionType():
            return sample(info.types[0], field)
        case inspect.VarTupleType():
            item = sample(info.item_type, field)
            return ("CMD", item) if field == "Healthcheck.test" else (item,)
        case inspect.DictType():
            return {"key": sample(info.value_type, field)}
        case inspect.StrType() | inspect.BytesType():
            return "id.1" if field == "FileReference.payload" else f"key=[{field}]"
        case inspect.EnumType():
            return next(iter(info.cls))
    return 0


@pytest.mark.parametrize(
    ("show", "allowed"),
    [
        (lambda spec: redact(Service(id="s", spec=spec, previous_spec=spec)), (PUBLIC, PRIVATE)),
        (lambda spec: cluster_reads.redact(to_proto(spec)), (PUBLIC,)),
        (lambda spec: SERVICE_SPEC_VIEW(spec_document(spec)), (PUBLIC,)),
    ],
    ids=["viewer", "worker", "socket"],
)
def test_redacted_specs_show_only_the_texts_that_the_table_allows(show, allowed):
    shown = repr(show(sample(inspect.type_info(ServiceSpec))))
    rows = {f"{struct.__name__}.{row.name}": row for struct, fields in FIELDS.items() for row in fields}
    visible = {name for name in rows if f"[{name}]" in shown}
    assert "ContainerSpec.image" in visible
    assert {rows[name].sensitivity for name in visible} == set(allowed)
    assert not visible & SECRETS


def test_fields_without_a_row_are_hidden_from_viewers():
    class NewContainerSpec(ContainerSpec, frozen=True):
        token: str = ""
        pin: int = 0

    spec = ServiceSpec(task=TaskSpec(container=NewContainerSpec(token="secret", pin=1234)))
    assert redact(Service(id="s", spec=spec)).spec.task.container == NewContainerSpec()
