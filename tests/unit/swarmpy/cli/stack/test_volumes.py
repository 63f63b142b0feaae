"""The volumes that `stack rm --volumes` spares."""

from swarmpy.cli.stack.volumes import users_in_other_stacks
from swarmpy.model.workload.service import Service
from tests.unit.swarmpy.model.spec.test_autoscaling import spec_from


def test_a_stopped_service_of_another_stack_keeps_its_volume():
    def service(options):
        return Service(id="id", spec=spec_from(options))

    own = service("--label com.docker.stack.namespace=shop --mount src=shop_db,dst=/db --mount src=media,dst=/media")
    other = service("--label com.docker.stack.namespace=blog --replicas 0 --mount src=media,dst=/media,readonly")
    assert users_in_other_stacks([own, other], ["shop"]) == {"media": other.name}
    assert not users_in_other_stacks([own, other], ["shop", "blog"])
