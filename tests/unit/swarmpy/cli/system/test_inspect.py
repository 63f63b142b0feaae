"""`service inspect` shows every setting, since an omitted one looks as if it had been ignored."""

from __future__ import annotations

from typing import Any, Final

import msgspec
import pytest

from swarmpy.cli.service.pretty import format_service
from swarmpy.client.service_results import ListedService, ServiceStatus
from swarmpy.docker_json.service import service_document
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Healthcheck,
    Isolation,
    LogDriver,
    Mount,
    ServiceSpec,
    TaskSpec,
    Ulimit,
)
from swarmpy.model.states import MountType
from swarmpy.model.workload.service import Service

NOT_SUPPORTED: Final = {"configs", "secrets"}
SAMPLES: Final[dict[str, Any]] = {
    "healthcheck": Healthcheck(test=("CMD-SHELL", "true")),
    "readiness": Healthcheck(test=("TCP", ":80")),
    "primary": Healthcheck(test=("TCP", ":80")),
    "mounts": (Mount(type=MountType.VOLUME, source="data", target="/data", options={"nocopy": "true"}),),
    "isolation": Isolation(privileged=True),
    "ulimits": (Ulimit("nofile", 1, 2),),
}
BY_TYPE: Final[dict[type, Any]] = {bool: True, int: 7, float: 7.0, str: "x", tuple: ("x",), dict: {"a": "b"}}


def shown(task: TaskSpec) -> tuple[str, str]:
    """Return the service as JSON and for reading."""
    service = Service(id="s", spec=ServiceSpec(name="web", task=task))
    listed = ListedService(service=service, status=ServiceStatus(desired=1, running=1, ready=1))
    return repr(service_document(service)), format_service(listed, 0.0, {})


@pytest.mark.parametrize("name", sorted(set(ContainerSpec.__struct_fields__) - NOT_SUPPORTED))
def test_every_setting_of_a_container_is_shown(name: str) -> None:
    plain = ContainerSpec()
    sample = SAMPLES[name] if name in SAMPLES else BY_TYPE[type(getattr(plain, name))]
    changed = msgspec.structs.replace(plain, **{name: sample})
    for before, after in zip(shown(TaskSpec(container=plain)), shown(TaskSpec(container=changed)), strict=True):
        assert before != after


def test_the_log_driver_is_shown() -> None:
    document, text = shown(TaskSpec(log_driver=LogDriver(options={"max-size": "1m"})))
    assert "max-size" in document
    assert " Name:           json-file\n Options:        max-size=1m\n" in text
