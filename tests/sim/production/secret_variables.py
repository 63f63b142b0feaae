"""The rule that a task can always get the secret behind its variable, whatever was rotated, restored or rolled back."""

from __future__ import annotations

from swarmpy.manager.api.payloads import SecretAndConfigDataProvider
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.model.spec.secret_variables import secret_variables
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import PASSWORD_VARIABLE, WEB


def check_variables(cluster: SimulatedCluster) -> None:
    view, provider = cluster.store.view(), SecretAndConfigDataProvider(cluster.store)
    web = cluster.service(WEB)
    assert PASSWORD_VARIABLE in secret_variables(web.spec.task.container), "rule 1: the password's variable was lost"
    for task in (one for one in view.all(TASKS) if one.node_id and not one.state.is_stopped):
        version = view.get(SERVICE_VERSIONS, task.service_version_id)
        for reference in secret_variables(version.task.container).values() if version else ():
            assert provider.get(task.node_id, reference.payload), f"rule 1: task {task.id} cannot get its password"
