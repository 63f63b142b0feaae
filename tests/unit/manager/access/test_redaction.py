"""Each text in a service's spec is either hidden from viewers, or listed here as visible."""

from msgspec import inspect

from swarmpy.manager.access.redaction import redact
from swarmpy.model.service import Service
from swarmpy.model.spec import ServiceSpec

VISIBLE = {
    "ContainerSpec": "image workdir user groups hostname labels stop_signal hosts dns dns_search dns_options cap_add "
    "cap_drop sysctls",
    "DeviceMapping": "source target access",
    "FileReference": "source target uid gid payload",
    "Isolation": "device_rules seccomp apparmor runtime",
    "LogDriver": "name",
    "Mount": "source target options labels driver",
    "NetworkAttachment": "target aliases address links mac_address driver_options",
    "Placement": "constraints preferences platforms",
    "PortSpec": "name address",
    "RouteSpec": "host path tls_secret redirect_from allow basic_auth",
    "Schedule": "cron timezone",
    "ServiceSpec": "name labels",
    "Ulimit": "name",
}


def sample(info, field, markers):
    """Return a value whose texts name their field, and add those texts to `markers`."""
    match info:
        case inspect.StructType():
            name = info.cls.__name__
            return info.cls(**{one.name: sample(one.type, f"{name}.{one.name}", markers) for one in info.fields})
        case inspect.UnionType():
            return sample(info.types[0], field, markers)
        case inspect.VarTupleType():
            item = sample(info.item_type, field, markers)
            return ("CMD", item) if field == "Healthcheck.test" else (item,)
        case inspect.DictType():
            return {"key": sample(info.value_type, field, markers)}
        case inspect.StrType() | inspect.BytesType():
            markers.add(field)
            return f"key=[{field}]"
    return 0


def test_a_new_text_field_must_be_redacted_or_listed_as_visible():
    markers = set()
    spec = sample(inspect.type_info(ServiceSpec), "", markers)
    shown = repr(redact(Service(id="s", spec=spec, previous_spec=spec)))
    expected = {f"{struct}.{field}" for struct, fields in VISIBLE.items() for field in fields.split()}
    assert {marker for marker in markers if f"[{marker}]" in shown} == expected
