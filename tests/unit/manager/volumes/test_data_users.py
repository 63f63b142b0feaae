"""The services that count as writers of a database."""

import pytest

from swarmpy.manager.volumes.data_users import DataUsers
from swarmpy.model.spec.service_spec import ContainerSpec, NetworkAttachment, ServiceSpec, TaskSpec
from swarmpy.model.storage.engines import DATABASE_LABEL
from swarmpy.model.storage.restore_point import SavedService
from swarmpy.model.workload.service import Service
from tests.support.store import running_store


def spec(name, image, base=""):
    task = TaskSpec(container=ContainerSpec(image=image), networks=(NetworkAttachment(target="default"),))
    return ServiceSpec(name, task=task, labels={DATABASE_LABEL: base} if base else {})


@pytest.mark.parametrize(
    ("user", "saved", "expected"),
    [
        (spec("user", "redis"), [], False),
        (spec("user", "redis"), [SavedService("user", after=("db",))], True),
        (spec("user", "shop/app", "REDIS_VERSION=6.1"), [], True),
        (spec("user", "shop/app", "PG_VERSION=17"), [], True),
        (spec("user", "shop/app"), [SavedService("db", after=("user",))], True),
    ],
)
async def test_only_an_independent_database_server_is_not_a_writer(user, saved, expected):
    database = Service(id="db", spec=spec("db", "postgres"))
    async with running_store() as store:
        assert DataUsers(store.view(), saved).may_use(user, database) is expected
