"""Tests of the allow-list for deployers, through the write APIs. Leaks that peers have had name their report."""

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.admission import check_exec
from swarmpy.manager.access.caller import Principal, acting_as
from swarmpy.manager.orchestrator.apply import ServiceChangePlan, apply
from swarmpy.manager.store.tables import NODES, SECRETS, SERVICES
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import ForwardAuthSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import (
    DeviceMapping,
    EndpointSpec,
    FileReference,
    Healthcheck,
    LogDriver,
    Mount,
    NetworkAttachment,
    Placement,
    PortSpec,
    Resources,
    ServiceMode,
    Ulimit,
)
from swarmpy.model.states import ModeKind, MountType, NamespaceMode, NetworkDriver, Runtime, UpdateState
from swarmpy.model.storage.volume import OWNER_LABEL
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.template import task_template
from tests.support.api import expect_error
from tests.support.deployers import acting, changed, deployer, in_stack, service_spec, two_stacks


def bind(source, **fields):
    return service_spec(mounts=(Mount(MountType.BIND, source, "/data", **fields),))


def volume(source, name="shop_web", stack="shop", **fields):
    return service_spec(name, stack, mounts=(Mount(MountType.VOLUME, source, "/data", **fields),))


def joining(network, *aliases, **fields):
    return service_spec(networks=(NetworkAttachment(network, aliases),), **fields)


def publishing(**fields):
    return service_spec(endpoint=EndpointSpec(ports=(PortSpec(80, **fields),)))


def constrained(*constraints):
    return service_spec(placement=Placement(constraints=constraints))


def as_process(spec):
    return replace(spec, task=replace(spec.task, runtime=Runtime.PROCESS))


async def refused(call):
    error = await expect_error(call)
    assert error.code is Code.PERMISSION_DENIED, error
    return error.message


async def set_update_state(swarm, state):
    """Write a state as the orchestrator does. ROLLBACK_STARTED is its automatic rollback."""
    plan = ServiceChangePlan(swarm.service(), (), UpdateStatus(state=state))
    await swarm.store.update(lambda tx: apply(tx, plan, now=1.0, new_id=str))
    return swarm.service().spec


async def restore(swarm, number):
    service = swarm.service()
    return (await swarm.rollbacks.restore_version(service.id, service.version, number, ""))[0]


@pytest.fixture
async def swarm():
    async with two_stacks() as apis:
        yield apis


ON_WORKERS = Placement(constraints=("node.role==worker",))
SOCKET = bind("/var/run/docker.sock")
NEED_AN_EXCEPTION = [
    ("process", as_process(service_spec(image="", command=("id",)))),
    ("bind=/var/run/docker.sock", SOCKET),  # portainer#2155
    ("bind-ro=/etc", bind("/etc", read_only=True)),
    ("bind=/mnt", bind("/mnt", read_only=True, options={"recursive": "writable"})),
    ("bind=/mnt,privileged", bind("/mnt", options={"propagation": "rshared"})),
    # portainer#1235
    ("volume-driver=local", volume("shop_root", driver_options={"type": "none", "o": "bind", "device": "/"})),
    ("volume-driver=local", volume("", driver_options={"type": "ext4", "device": "/dev/sda1"})),
    ("volume-driver=rclone", volume("shop_data", driver="rclone")),
    ("volume=bank_data", volume("bank_data")),
    ("volume=shopping_data", volume("shopping_data")),
    ("volume=bank_*", volume("bank_{{.Task.Slot}}")),
    ("cap=SYS_ADMIN", service_spec(cap_add=("cap_sys_admin",))),
    ("cap=ALL", service_spec(cap_add=("all",))),
    ("cap=SYS_NICE", service_spec(ulimits=(Ulimit("rtprio", 99, 99),))),
    ("cap=SYS_RESOURCE", service_spec(oom_score_adj=-1)),
    ("sysctl=net.ipv4.ip_forward", service_spec(sysctls={"net.ipv4.ip_forward": "1"})),
    ("device=/dev/sda", service_spec(devices=(DeviceMapping("/dev/sda"),))),
    ("resource=gpu", service_spec(reservations=Resources(generic={"gpu": 1}))),
    ("runtime=nvidia", service_spec(runtime="nvidia")),
    ("privileged", service_spec(privileged=True)),
    ("privileged", service_spec(device_rules=("b 8:0 rwm",))),
    ("privileged", service_spec(seccomp="unconfined")),
    ("privileged", service_spec(apparmor="unconfined")),
    # Nomad's CVE-2026-14891
    *(("privileged", service_spec(**{name: NamespaceMode.HOST})) for name in ("pid", "ipc", "uts", "cgroup")),
    ("privileged", joining("host")),
    ("log-driver=syslog", service_spec(log_driver=LogDriver("syslog"))),
    ("log-driver=journald", service_spec(log_driver=LogDriver("journald"))),
    ("secret=bank_key", service_spec(secrets=(FileReference("bank_key"),))),
    ("config=bank_conf", service_spec(configs=(FileReference("BANK_conf"),))),
    ("network=bank_net", joining("bank_net")),
    ("network=bank_net,alias=db", joining("bank_net", "db")),
    ("network=bank_net,alias=db", joining("bank_net", hostname="db")),
    ("alias=bank_db", joining("shop_net", "Bank_db")),
    ("alias=db.bank", joining("shop_net", "db.bank")),
    ("alias=api.example.com", joining("shop_net", hostname="api.example.com")),
    ("port=22", publishing(published=22)),
    ("port=22", publishing(published=22, mode=PublishMode.HOST)),
    ("port=auto", publishing()),
    ("host=bank.example", service_spec(routes=(RouteSpec("bank.example", 80, path="/login"),))),
    ("host=a.example,host=b.example", service_spec(routes=(RouteSpec("a.example", 80, redirect_from=("b.example",)),))),
    ("host=a.example,secret=bank_key", service_spec(routes=(RouteSpec("a.example", 80, basic_auth="bank_key"),))),
    ("host=a.example,config=bank_conf", service_spec(routes=(RouteSpec("a.example", 80, error_page="bank_conf"),))),
    ("managers", constrained("node.role == Manager")),
]


@pytest.mark.parametrize(("allow", "spec"), NEED_AN_EXCEPTION, ids=[allow for allow, _ in NEED_AN_EXCEPTION])
async def test_a_refusal_names_the_exception_that_allows_the_spec(swarm, allow, spec):
    """Updates are checked like creations (portainer#1762)."""
    *granted, missing = allow.split(",")
    revision = swarm.store.revision
    with acting(*granted):
        message = await refused(swarm.create(spec))
        assert message.startswith("ci may not create service shop_web: ")
        assert f"`--allow {missing}`" in message
        assert swarm.store.revision == revision
        await swarm.create(service_spec())
        assert f"`--allow {missing}`" in await refused(swarm.update(spec))
    with acting(allow):
        assert (await swarm.update(spec)).spec.task.container.image == spec.task.container.image


@pytest.mark.parametrize(
    ("allow", "spec"),
    [
        ("bind=/srv/shop", bind("/srv/shop/../../etc")),
        ("bind=/srv/shop", bind("/srv/shop/link")),  # kubernetes#61043
        ("bind=/srv/shop,bind=/srv/shop/*", bind("/srv/shop/link")),  # kubernetes#99499
        ("bind=/srv/*", bind("/srv/{{.Service.Labels.path}}")),
        ("volume=shared", volume("shop_{{.Service.Labels.name}}")),
        ("volume=shared", volume('{{print "bank" "_data"}}')),
        ("volume=shared", volume("shop_data", labels=in_stack("bank"))),
        ("alias=db", joining("shop_net", hostname="{{.Service.Labels.name}}")),
        ("network=*", joining("host")),
        ("privileged", service_spec(labels=in_stack("bank"))),
        ("privileged", service_spec("bank_web")),
        ("privileged", service_spec("web")),
        ("privileged", constrained("service==shop_db|bank_*")),
    ],
)
async def test_exceptions_allow_no_more_than_they_name(swarm, allow, spec):
    with acting(allow):
        await refused(swarm.create(spec))


async def test_a_typical_service_needs_no_exception(swarm):
    """Refusing bind mounts must not refuse volumes (portainer#6387), nor default capabilities (nomad#13526)."""
    sources = ("shop_db_data", "shop_data-{{.Task.Slot}}", "{{.Service.Name}}-{{ .Task.Slot }}", "")
    mounts = [Mount(MountType.VOLUME, source, f"/{number}") for number, source in enumerate(sources)]
    spec = joining(
        *("shop_net", "web", "frontend", "shop_front"),
        hostname="web-{{.Task.Slot}}",
        mounts=(*mounts, Mount(MountType.TMPFS, target="/tmp")),
        secrets=(FileReference("shop_key"),),
        configs=(FileReference("shop_conf"),),
        healthcheck=Healthcheck(test=("CMD", "true")),
        cap_drop=("ALL",),
        cap_add=("net_bind_service", "CAP_CHOWN"),
        ulimits=(Ulimit("nofile", 65536, 65536), Ulimit("memlock", -1, -1)),
        no_new_privileges=True,
        oom_score_adj=500,
        log_driver=LogDriver("json-file", {"max-size": "1m"}),
        placement=Placement(constraints=("service!=shop_db",)),
        endpoint=EndpointSpec(ports=(PortSpec(80, publish=False),)),
        release=RolloutPolicy(before_update=UpdateHook(("migrate",))),
    )
    with acting():
        assert (await swarm.create(spec)).spec.task.networks[0].aliases == ("web", "frontend", "shop_front")


async def test_the_transaction_checks_writes_that_bypass_the_service_api(swarm):
    """The check is in the store, not in one of the ways to reach it (portainer#4106)."""
    with acting():
        service = await swarm.create(service_spec())
        for spec in (changed(service.spec, privileged=True), changed(service.spec, placement=Placement())):
            await refused(swarm.guarded.update(lambda tx, spec=spec: tx.update(SERVICES, replace(service, spec=spec))))
    assert swarm.service() == service


async def test_exceptions_apply_only_to_the_stacks_of_their_grant(swarm):
    grants = (Grant(Role.DEPLOYER, ("shop",)), Grant(Role.DEPLOYER, ("lab",), ("privileged",)))
    with acting_as(Principal("ci", (*grants, Grant(Role.VIEWER, ("*",), ("privileged",))))):
        await refused(swarm.create(service_spec(privileged=True)))
        await swarm.create(service_spec("lab_web", "lab", privileged=True))
        await refused(swarm.update(service_spec("lab_web", "shop")))


async def test_refusals_do_not_reveal_other_stacks(swarm):
    await swarm.create(replace(publishing(published=443), name="bank_web", labels=in_stack("bank")))
    with acting():
        existing = await refused(swarm.create(service_spec(secrets=(FileReference("bank_key"),))))
        missing = await refused(swarm.create(service_spec(secrets=(FileReference("bank_pin"),))))
        assert existing == missing.replace("bank_pin", "bank_key")
        assert "bank" not in await refused(swarm.create(publishing(published=443)))
        own = await expect_error(swarm.create(service_spec(secrets=(FileReference("shop_pin"),))))
        assert own.code is Code.NOT_FOUND


async def test_a_reference_cannot_select_another_secrets_data(swarm):
    (secret,) = swarm.store.view().find(SECRETS, "name", "bank_key")
    with acting():
        await refused(swarm.create(service_spec(secrets=(FileReference(secret.id),))))
        error = await expect_error(
            swarm.create(service_spec(secrets=(FileReference("shop_key", payload=secret.payload),)))
        )
        assert error.code is Code.FAILED_PRECONDITION


async def test_a_long_refusal_is_shortened(swarm):
    mounts = tuple(Mount(source=f"/{'a' * 1000}{number}", target=f"/{number}") for number in range(50))
    with acting():
        assert len(await refused(swarm.create(service_spec(mounts=mounts)))) < 2500


@pytest.mark.parametrize(
    "spec",
    [
        NetworkSpec(driver=NetworkDriver.MACVLAN, options={"parent": "eth0"}),
        NetworkSpec(subnet="10.99.0.0/24"),
        NetworkSpec(name="bank_default"),
        SecretSpec(name="bank_pin", data=b"1"),
        ConfigSpec(name="proxy.conf", data=b"1"),
    ],
)
async def test_networks_secrets_and_configs_are_checked(swarm, spec):
    api = {NetworkSpec: swarm.networks, SecretSpec: swarm.secrets, ConfigSpec: swarm.configs}[type(spec)]
    with acting():
        await refused(api.create(replace(spec, name=spec.name or "shop_new", labels=in_stack("shop")), ""))
        plain = {} if isinstance(spec, NetworkSpec) else {"data": b"1"}
        await api.create(type(spec)(name="shop_new", labels=in_stack("shop"), **plain), "")


async def test_stacks_whose_names_overlap_cannot_use_each_others_volumes(swarm):
    await swarm.create(volume("shop_eu_data", "shop_eu_db", "shop_eu"))
    await swarm.create(volume("shop_db_data"))
    with acting():
        await refused(swarm.create(volume("shop_eu_data", "shop_copy")))
        await refused(swarm.create(service_spec("shop_eu_web")))
    with acting(stack="shop_db"):
        await refused(swarm.create(volume("shop_db_data", "shop_db_copy", "shop_db")))
    with acting(stack="shop_eu"):
        await swarm.create(volume("shop_eu_data", "shop_eu_copy", "shop_eu"))


async def test_the_node_is_asked_to_check_who_owns_a_volume(swarm):
    """Only the node knows that `shop_eu_data` was left by a removed stack. The request does not replace tasks."""

    def owner(service):
        return service.spec.task.container.mounts[0].labels.get(OWNER_LABEL)

    with acting():
        service = await swarm.create(volume("shop_eu_data", labels={OWNER_LABEL: "shop_eu"}))
    assert owner(service) == "shop"
    assert task_template(service.spec.task, ()) == task_template(volume("shop_eu_data").task, ())
    with acting("volume=shop_eu_data"):
        assert owner(await swarm.update(changed(service.spec, image="web:2"))) is None


@pytest.mark.parametrize(("creator", "user"), [("shop_eu", "shop"), ("shop", "shop_eu")])
async def test_leftover_objects_stay_with_their_stack_when_names_overlap(swarm, creator, user):
    await swarm.networks.create(NetworkSpec(name="shop_eu_net", labels=in_stack(creator)), "")
    await swarm.secrets.create(SecretSpec(name="shop_eu_key", labels=in_stack(creator), data=b"1"), "")
    await swarm.configs.create(ConfigSpec(name="shop_eu_conf", labels=in_stack(creator), data=b"1"), "")
    uses = {
        "networks": (NetworkAttachment("shop_eu_net"),),
        "secrets": (FileReference("shop_eu_key"),),
        "configs": (FileReference("shop_eu_conf"),),
    }
    with acting(stack=user):
        assert (await refused(swarm.create(service_spec(f"{user}_web", user, **uses)))).count("outside the stack") == 3


@pytest.mark.parametrize("constraints", [(), ("node.role==*",), ("node.role==worker|manager",), ("node.id==manager",)])
async def test_tasks_are_kept_off_managers(swarm, constraints):
    with acting():
        service = await swarm.create(constrained(*constraints))
        assert service.spec.task.placement.constraints == (*constraints, "node.role==worker")
        assert (await swarm.update(constrained(*constraints))).spec_version == 1
    with acting("managers"):
        assert (await swarm.update(constrained(*constraints))).spec.task.placement.constraints == constraints


async def test_a_swarm_without_workers_refuses_instead_of_leaving_tasks_pending(swarm):
    await swarm.store.update(lambda tx: tx.delete(NODES, "worker"))
    with acting():
        assert "`--allow managers` (or join a worker" in await refused(swarm.create(service_spec()))


async def test_the_short_name_is_no_alias_on_a_shared_network(swarm):
    """Otherwise it takes a share of other stacks' connections to that name (moby#40213, moby#41532)."""
    spec = service_spec(networks=(NetworkAttachment("shop_net", ("web",)), NetworkAttachment("bank_net", ("web",))))
    with acting("network=bank_net"):
        assert [one.aliases for one in (await swarm.create(spec)).spec.task.networks] == [("web",), ()]


async def test_a_service_with_more_access_can_be_scaled_and_restarted_but_not_changed(swarm):
    spec = (await swarm.create(SOCKET)).spec
    with acting():
        for fields in (
            {"image": "other"},
            {"env": ("A=1",)},
            {"release": RolloutPolicy(before_update=UpdateHook(("id",)))},
        ):
            await refused(swarm.update(changed(spec, **fields)))
        await refused(swarm.update(replace(spec, labels={**spec.labels, "path": "/"})))
        scaled = changed(spec, mode=ServiceMode(replicas=3), force_update=1)
        assert (await swarm.update(scaled)).spec == scaled


async def test_a_rollback_cannot_restore_what_an_admin_removed(swarm):
    await swarm.create(SOCKET)
    await swarm.update(service_spec())
    for role in (Role.DEPLOYER, Role.OPERATOR):
        with acting(role=role):
            await refused(swarm.roll_back())


async def test_history_restores_only_versions_that_add_nothing(swarm):
    await swarm.create(changed(SOCKET, privileged=True))
    for image in ("web:2", "web:3", "web:4"):
        await swarm.update(changed(SOCKET, image=image))
    with acting():
        assert "`--allow privileged`" in await refused(restore(swarm, 1))
        assert (await restore(swarm, 2)).spec == changed(SOCKET, image="web:2")


async def test_an_operators_rollback_keeps_a_rotation(swarm):
    secret = SecretSpec(name="shop_rotated", labels=in_stack("shop"), data=b"leaked")
    await swarm.secrets.create(secret, "create")
    first = changed(SOCKET, secrets=(FileReference(secret.name),))
    await swarm.create(first)
    await swarm.update(changed(first, image="web:2"))
    await swarm.secret_versions.update(secret.name, 0, replace(secret, data=b"new"), pb.DataUpdate(), "rotate")
    rotated = swarm.service().spec.task.container.secrets
    with acting(role=Role.OPERATOR):
        assert (await restore(swarm, 1)).spec == changed(first, secrets=rotated)


async def test_only_a_deployers_rollback_creates_a_removed_service(swarm):
    await swarm.create(service_spec(placement=ON_WORKERS))
    await swarm.services.remove("shop_web", "remove", "deploy")
    with acting(role=Role.OPERATOR), pytest.raises(SwarmError, match="creating a service needs the deployer role"):
        await swarm.rollbacks.undo_deploy("shop", "first", force=False)
    with acting():
        (step,) = await swarm.rollbacks.undo_deploy("shop", "second", force=False)
    assert step.is_recreated and swarm.service().spec == service_spec(placement=ON_WORKERS)


async def test_an_operator_can_roll_back_a_service_that_keeps_its_port(swarm):
    await swarm.create(publishing(published=8080))
    with acting("port=8080"):
        await swarm.update(changed(publishing(published=8080), image="web:2"))
    with acting(role=Role.OPERATOR):
        restored = (await swarm.roll_back()).spec
    assert restored == changed(publishing(published=8080), placement=ON_WORKERS)


@pytest.mark.parametrize("role", [Role.DEPLOYER, Role.OPERATOR])
async def test_a_rollback_does_not_return_to_managers(swarm, role):
    with acting("managers"):
        await swarm.create(service_spec())
    await swarm.update(service_spec(image="web:2", placement=ON_WORKERS))
    with acting(role=role):
        assert (await restore(swarm, 1)).spec == service_spec(placement=ON_WORKERS)
    with acting("managers"):
        assert (await restore(swarm, 1)).spec == service_spec()


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (
            volume("shop_data", driver_options={"type": "none", "o": "bind", "device": "/"}),
            volume("shop_data", driver_options={"type": "none", "o": "bind", "device": "/srv/shop"}),
        ),
        (service_spec(device_rules=("b 8:0 rwm",)), service_spec(device_rules=("c 10:229 rwm",))),
        (service_spec(apparmor="unconfined"), service_spec(apparmor="strict")),
    ],
)
async def test_a_rollback_cannot_restore_options_that_an_admin_narrowed(swarm, old, new):
    await swarm.create(old)
    await swarm.update(new)
    with acting():
        await refused(swarm.roll_back())


async def test_an_automatic_rollback_undoes_a_deployers_failed_update(swarm):
    await swarm.create(SOCKET)
    with acting():
        await swarm.update(service_spec(image="broken"))
    assert await set_update_state(swarm, UpdateState.ROLLBACK_STARTED) == SOCKET


async def test_an_automatic_rollback_cannot_be_used_to_restore_what_an_admin_removed(swarm):
    """While the admin's update is unfinished, the spec before it would stay the target of rollbacks."""
    await swarm.create(SOCKET)
    await swarm.update(service_spec())
    with acting():
        assert (await swarm.update(service_spec(mode=ServiceMode(replicas=2)))).previous_spec.task == SOCKET.task
        await swarm.update(service_spec(image="broken"))
    assert (await set_update_state(swarm, UpdateState.ROLLBACK_STARTED)).task == service_spec().task


@pytest.mark.parametrize("role", [Role.DEPLOYER, Role.OPERATOR])
async def test_an_abort_cannot_restore_what_an_admin_removed(swarm, role):
    await swarm.create(SOCKET)
    await swarm.update(service_spec())
    with acting(role=role):
        message = await refused(swarm.services.control_update("shop_web", RolloutAction.ABORT, ""))
    assert "`--allow bind=/var/run/docker.sock`" in message


async def test_a_config_cannot_be_rotated_into_a_service_with_more_access(swarm):
    async def rotate(data, **options):
        spec = ConfigSpec(name="shop_conf", labels=in_stack("shop"), data=data)
        return await swarm.config_versions.update("shop_conf", 0, spec, pb.DataUpdate(**options), data.decode())

    configs = (FileReference("shop_conf"),)
    service = await swarm.create(service_spec(configs=configs))
    with acting():
        assert (await rotate(b"2")).service_ids == (service.id,)
    assert swarm.service().spec.task.placement.constraints == ("node.role==worker",)
    await swarm.update(changed(SOCKET, configs=configs))
    with acting():
        assert "service shop_web uses it" in await refused(rotate(b"3", excluded=["shop_web"]))


async def test_a_config_cannot_be_rotated_into_a_job_that_may_run_on_managers(swarm):
    mode = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1)
    await swarm.create(service_spec(configs=(FileReference("shop_conf"),), mode=mode))
    spec = ConfigSpec(name="shop_conf", labels=in_stack("shop"), data=b"2")
    with acting():
        assert "`--allow managers`" in await refused(
            swarm.config_versions.update(spec.name, 0, spec, pb.DataUpdate(), "")
        )


async def test_a_deployer_names_only_its_own_auth_service_or_an_allowed_one(swarm):
    def protected_by(name):
        return service_spec(routes=(RouteSpec("a.example", 80, forward_auth=ForwardAuthSpec(name, 80)),))

    for stack in ("shop", "bank"):
        routes = (RouteSpec(f"login.{stack}.example", 80),)
        await swarm.create(replace(service_spec(routes=routes), name=f"{stack}_login", labels=in_stack(stack)))
    with acting("host=a.example"):
        await swarm.create(protected_by("shop_login"))
        for name in ("bank_login", "bank_missing"):
            assert f"`--allow auth={name}`" in await refused(swarm.update(protected_by(name)))
    with acting("host=a.example", "auth=bank_login"):
        await swarm.update(protected_by("bank_login"))
    assert swarm.service().spec.routes[0].forward_auth.service == "bank_login"


async def test_the_passwords_of_a_route_to_a_service_with_more_access_cannot_be_rotated(swarm):
    await swarm.create(changed(SOCKET, routes=(RouteSpec("admin.example", 80, basic_auth="shop_key"),)))
    spec = SecretSpec(name="shop_key", labels=in_stack("shop"), data=b"ci:$6$x")
    with acting("host=admin.example"):
        rotation = swarm.secret_versions.update(spec.name, 0, spec, pb.DataUpdate(), "")
        assert "service shop_web uses it" in await refused(rotation)


async def test_a_rollback_cannot_bring_a_rotated_config_into_a_job_with_more_access(swarm):
    """The job's next run would get the latest data, which the deployer was free to write while nothing used it."""
    job = changed(SOCKET, mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1))
    await swarm.create(changed(job, configs=(FileReference("shop_conf"),)))
    await swarm.update(job)
    with acting("managers"):
        await refused(swarm.roll_back())


async def test_exec_is_refused_in_tasks_with_more_access(swarm):
    def may_exec(caller, version, node_id):
        task = Task(id="t", slot=1, service_id=swarm.service().id, spec_version=version, node_id=node_id)
        try:
            check_exec(swarm.store.view(), caller, task)
        except SwarmError as error:
            return error.code is not Code.PERMISSION_DENIED
        return True

    await swarm.create(SOCKET)
    await swarm.update(service_spec())
    assert not may_exec(deployer(), 1, "worker")
    assert may_exec(deployer("bind=/var/run/docker.sock"), 1, "worker")
    assert may_exec(deployer(), 2, "worker")
    assert not may_exec(deployer(), 2, "manager")
    assert may_exec(deployer("managers"), 2, "manager")
