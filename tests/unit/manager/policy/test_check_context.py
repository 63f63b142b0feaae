"""What a node is told for a task's checks."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.policy.check_context import check_context
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.service_spec import ContainerSpec, Healthcheck, NetworkAttachment, ServiceSpec, TaskSpec
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import Baseline

OLD, NEW = Task("old", "s", 1, 1), Task("new", "s", 2, 1)


def updating(command="true"):
    container = ContainerSpec(healthcheck=Healthcheck(test=("CMD-SHELL", command)))
    template = TaskSpec(container=container, networks=(NetworkAttachment(target="net", aliases=("db",)),))
    spec = ServiceSpec(name="shop_db", task=template, routes=(RouteSpec("*.new.test", 80),))
    return Service(
        id="s",
        spec=spec,
        spec_version=2,
        previous_spec=replace(spec, routes=(RouteSpec("old.test", 80, tls=TlsMode.OFF),)),
        update_status=UpdateStatus(state=UpdateState.UPDATING),
        baseline=Baseline(has_listened=True, ports=(5432,)),
    )


def test_a_task_of_the_previous_version_also_gets_its_hosts():
    assert check_context(updating(), NEW).origins == ("https://www.new.test",)
    assert check_context(updating(), OLD).origins == ("http://old.test", "https://www.new.test")


@pytest.mark.parametrize("command", ["pg_isready -h db", "mysqladmin ping -hdb", "curl http://shop_db:80/"])
def test_a_new_task_must_listen_only_if_its_check_names_its_service(command):
    assert check_context(updating(command), NEW).previous_ports == (5432,)
    assert check_context(updating(command), OLD).previous_ports == ()
    assert check_context(updating("mariadb-admin -h db-2 ping"), NEW).previous_ports == ()
