"""Specs of a stack named `shop`, and callers with roles on it, for tests of the allow-list."""

from contextlib import asynccontextmanager

from msgspec.structs import replace

from swarmpy.manager.access.admission import check_changes
from swarmpy.manager.access.caller import Principal, acting_as
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.api.configs_secrets import CONFIG, SECRET, ConfigOrSecretApi
from swarmpy.manager.api.data_versions import ConfigOrSecretUpdater
from swarmpy.manager.api.networks import NetworksApi
from swarmpy.manager.api.rollbacks import RollbacksApi
from swarmpy.manager.api.services import ServicesApi
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.allowlist.exceptions import parse_allow
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Isolation, ServiceSpec, TaskSpec
from swarmpy.model.states import NodeRole
from tests.support.api import api
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.store import put


def deployer(*allow, stack="shop", role=Role.DEPLOYER):
    return Principal("ci", (Grant(role, (stack,), parse_allow(allow)),))


def acting(*allow, **grant):
    return acting_as(deployer(*allow, **grant))


def in_stack(stack):
    return {STACK_LABEL: stack}


def changed(spec, **fields):
    """Return a service spec with fields replaced, each in the innermost struct that has a field of that name."""

    def take(struct):
        return {name: fields.pop(name) for name in struct.__struct_fields__ if name in fields}

    isolation = replace(spec.task.container.isolation, **take(Isolation))
    container = replace(spec.task.container, isolation=isolation, **take(ContainerSpec))
    return replace(spec, task=replace(spec.task, container=container, **take(TaskSpec)), **fields)


def service_spec(name="shop_web", stack="shop", **fields):
    return changed(ServiceSpec(name=name, labels=in_stack(stack)), **{"image": "web:1", **fields})


class GuardedApis:
    """The write APIs, on a store that applies the allow-list to the current caller."""

    def __init__(self, store, *checks):
        self.store, self.guarded = store, GuardedStore(store, checks=(*checks, check_changes), recorders=())
        parts = (self.guarded, FakeClock(), random_source())
        self.services, self.networks = ServicesApi(*parts, dict), NetworksApi(*parts)
        self.secrets, self.configs = ConfigOrSecretApi(SECRET, *parts), ConfigOrSecretApi(CONFIG, *parts)
        self.rollbacks = RollbacksApi(*parts)
        self.config_versions = ConfigOrSecretUpdater(CONFIG, self.services, *parts)
        self.secret_versions = ConfigOrSecretUpdater(SECRET, self.services, *parts)

    def service(self, name="shop_web"):
        (service,) = self.store.view().find(SERVICES, "name", name)
        return service

    async def create(self, spec):
        return (await self.services.create(spec, ""))[0]

    async def update(self, spec):
        service = self.service(spec.name)
        return (await self.services.update(service.id, service.version, spec, ""))[0]

    async def roll_back(self):
        return (await self.services.update(self.service().id, self.service().version, None, ""))[0]


@asynccontextmanager
async def two_stacks(*checks):
    """Yield a swarm with a manager and a worker. `shop` and `bank` each have a network, a secret and a config."""
    async with api() as harness:
        manager = Node(id="manager", spec=NodeSpec(role=NodeRole.MANAGER))
        await put(harness.store, NODES, manager, Node(id="worker", spec=NodeSpec(role=NodeRole.WORKER)))
        apis = GuardedApis(harness.store, *checks)
        for stack in ("shop", "bank"):
            await apis.networks.create(NetworkSpec(name=f"{stack}_net", labels=in_stack(stack)), "")
            await apis.secrets.create(SecretSpec(name=f"{stack}_key", labels=in_stack(stack), data=b"a:$6$x"), "")
            await apis.configs.create(ConfigSpec(name=f"{stack}_conf", labels=in_stack(stack), data=b"1"), "")
        yield apis
