"""The audit log: its size limit, what its records contain, and which calls get one."""

import asyncio
import dataclasses
from contextlib import suppress
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import audit_pb2, containers_pb2, images_pb2, restores_pb2, task_access_pb2, volumes_pb2
from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client.audit import Audit
from swarmpy.client.call import Caller
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.access.audit import log, trail
from swarmpy.manager.access.audit.records import changed_keys, request_targets
from swarmpy.manager.access.caller import LOCAL_ADMIN, Principal, acting_as
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.api.audit import AuditServicer
from swarmpy.manager.api.tunnels.audited_calls import audit_detail, audit_targets, is_stat, pruned_targets, subject_of
from swarmpy.manager.store.tables import AUDIT_RECORDS, NODES, SERVICES, STACK_DEPLOYS, TOKENS, USERS, VOLUME_TRANSFERS
from swarmpy.model.access.audit import AuditRecord, AuditTarget
from swarmpy.model.access.users import Grant, Role, Token, User
from swarmpy.model.cluster.node import AbsenceCause, Node, NodeAbsence
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind, DeployPhase, DeployRun
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.storage.backup import BackupPoint, RestoredBackup
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutRequest
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.rpc.policy import PACKAGE, POLICIES, Runs
from tests.support.clock import FakeClock, settle
from tests.support.store import running_store

ADA = Principal(
    "ada", (Grant(role=Role.ADMIN),), "t1", source="192.0.2.7", method="/swarmpy.api.v1.Control/UpdateService"
)


def service(**container):
    task = TaskSpec(container=ContainerSpec(**container))
    return Service(id="s", spec=ServiceSpec(name="shop_web", labels={STACK_LABEL: "shop"}, task=task))


class Audited:
    def __init__(self, store):
        self.store, self.clock, self.has_leader = store, FakeClock(), True
        self.trail = trail.AuditTrail(store, self.clock, self._append)
        self.api = GuardedStore(store, checks=(), recorders=[self.trail.record_changes])

    async def _append(self, record):
        if not self.has_leader:
            raise SwarmError(Code.UNAVAILABLE, "no leader")
        await self.store.update(lambda tx: log.append(tx, record))

    async def start(self):
        await self.api.update(lambda tx: tx.create(USERS, User(id="u", name="ada", grants=ADA.grants)))
        await self.store.update(lambda tx: tx.create(TOKENS, Token(id="t1", name="laptop", user_id="u")))

    @property
    def records(self):
        return log.read(self.store.view()).records


@pytest.fixture
async def audited():
    async with running_store() as store:
        yield Audited(store)


async def test_nothing_is_recorded_before_the_first_user(audited):
    await audited.api.update(lambda tx: tx.create(SERVICES, service()))
    await audited.trail.record_access(LOCAL_ADMIN)
    assert not log.read(audited.store.view()).is_enabled
    await audited.start()
    assert [record.targets for record in audited.records] == [(AuditTarget("user", "ada", action="create"),)]


async def test_a_change_is_recorded_in_its_transaction_without_values(audited):
    await audited.start()
    old = await audited.api.update(lambda tx: tx.create(SERVICES, service(image="a", env=("KEEP=1", "KEY=old-secret"))))
    spec = service(image="b", env=("KEEP=1", "KEY=new-secret")).spec
    with acting_as(ADA):
        new = await audited.api.update(lambda tx: tx.update(SERVICES, replace(old, spec=spec)), request_id="r")
        await audited.api.update(lambda tx: tx.update(SERVICES, replace(old, spec=spec)), request_id="r")
    _, _, record = audited.records
    assert (record.user, record.source, record.call) == ("ada", "192.0.2.7", "Control.UpdateService")
    keys = ("task.container.image", "task.container.env.KEY")
    assert record.targets == (AuditTarget("service", "shop_web", "shop", "update", keys),)
    assert record.version == new.version
    assert b"secret" not in msgspec.msgpack.encode(record)


@pytest.mark.parametrize("action", ["pause", "resume", "promote", "abort"])
async def test_an_instruction_for_a_release_is_named(audited, action):
    await audited.start()
    old = await audited.api.update(lambda tx: tx.create(SERVICES, service()))
    request = RolloutRequest(old.spec_version, RolloutAction[action.upper()])
    await audited.api.update(lambda tx: tx.update(SERVICES, replace(old, release_request=request)))
    assert audited.records[-1].targets == (AuditTarget("service", "shop_web", "shop", action),)


@pytest.mark.parametrize(("cause", "action"), [("off", "confirm-off"), ("silent", "replace-tasks")])
async def test_an_instruction_for_a_node_that_is_down_is_named(audited, cause, action):
    await audited.start()
    old = await audited.api.update(lambda tx: tx.create(NODES, Node("n", absence=NodeAbsence(1, AbsenceCause.NETWORK))))
    await audited.api.update(lambda tx: tx.update(NODES, replace(old, absence=NodeAbsence(1, AbsenceCause(cause)))))
    assert audited.records[-1].targets == (AuditTarget("node", "n", "", action, ("absence.cause",)),)


def test_the_status_that_follows_from_a_change_is_no_changed_key():
    new = replace(service(image="b"), update_status=UpdateStatus(message="rollback requested"), spec_version=2)
    assert list(changed_keys(service(), new)) == ["task.container.image"]


def test_many_changed_variables_do_not_hide_other_keys():
    new = service(env=tuple(f"A{n}=1" for n in range(1000)), user="root")
    assert list(changed_keys(service(), new)) == ["task.container.env.*", "task.container.user"]


async def test_the_oldest_records_make_room_and_readers_learn_how_many(audited):
    for n in range(100):
        record = AuditRecord(at=float(n), user="ada", detail="x" * (n % 7 * 30))
        await audited.store.update(lambda tx, record=record: log.append(tx, record, max_bytes=2000))
        assert sum(len(msgspec.msgpack.encode(row)) for row in audited.store.view().all(AUDIT_RECORDS)) <= 2000
    view = audited.store.view()
    page = log.read(view, after=10)
    assert [int(record.id) for record in page.records] == list(range(11 + page.missed, 101))
    assert page.missed > 70
    recent = log.read(view, since=97)
    assert (len(recent.records), recent.missed) == (3, 0)
    assert log.read(view, after=500).position == 100, "a reader ahead of a restored log continues at its end"


async def test_pages_continue_without_gaps(audited):
    await audited.store.update_each(range(700), lambda tx, n: log.append(tx, AuditRecord(user=f"u{n % 2}")))
    first = log.read(audited.store.view())
    second = log.read(audited.store.view(), after=first.position)
    assert [int(record.id) for record in first.records + second.records] == list(range(1, 701))
    assert len(log.read(audited.store.view(), user="u1").records) == 350


async def test_failures_are_limited_per_user_and_keep_only_the_text_of_refusals(audited):
    await audited.start()
    for _ in range(trail.FAILURE_BURST * 2):
        await audited.trail.record_failure(ADA, SwarmError(Code.PERMISSION_DENIED, "ada may not"))
    await audited.trail.record_failure(LOCAL_ADMIN, invalid("bad value hunter2"), pb.RemoveServiceRequest(ref="web"))
    await audited.trail.record_failure(LOCAL_ADMIN, invalid("a failed read"), pb.GetServiceRequest(ref="web"))
    *refusals, failed = audited.records[1:]
    assert [(one.result, one.detail) for one in refusals] == [
        ("permission_denied", "ada may not")
    ] * trail.FAILURE_BURST
    assert (failed.result, failed.detail, failed.targets[0].name) == ("invalid_argument", "", "web")


async def test_without_a_leader_only_the_local_socket_may_make_audited_calls(audited):
    await audited.start()
    audited.has_leader = False
    await audited.trail.record_access(LOCAL_ADMIN)
    with pytest.raises(SwarmError, match="must be audited"):
        await audited.trail.record_access(ADA)


async def test_connections_of_a_forwarded_port_get_one_record_a_minute(audited):
    await audited.start()
    dialing = Principal("ada", (), "t1", method="/swarmpy.api.v1.TaskAccess/Dial")
    for task in "aaab":
        await audited.trail.record_access(dialing, [AuditTarget("task", task)])
    await audited.clock.advance(trail.REPEAT_INTERVAL_S)
    await audited.trail.record_access(dialing, [AuditTarget("task", "a")])
    assert [record.targets[0].name for record in audited.records[1:]] == ["a", "b", "a"]


@pytest.mark.parametrize(
    ("method", "first", "detail"),
    [
        ("TaskAccess/Exec", containers_pb2.StreamRequest(exec={"command": ["psql", "-psecret"]}), "program psql"),
        ("TaskAccess/Exec", containers_pb2.StreamRequest(exec={"command": ["psql -psecret"]}), "program psql"),
        ("TaskAccess/Exec", containers_pb2.StreamRequest(exec={"command": [" "]}), ""),
        ("Containers/CopyOut", containers_pb2.CopyOutRequest(path=f"/tmp{'/.' * 500}/dump"), "path /tmp/dump"),
        ("Containers/CopyIn", containers_pb2.CopyInRequest(begin={"path": "/etc"}), "path /etc"),
        ("TaskAccess/Dial", task_access_pb2.DialMessage(target={"port": 5432}), "port 5432"),
    ],
)
def test_a_call_to_a_task_is_recorded_with_its_program_path_or_port(method, first, detail):
    assert audit_detail(subject_of(PACKAGE + method, first.SerializeToString())) == detail


@pytest.mark.parametrize(
    ("method", "first", "named"),
    [
        ("Volumes/Remove", volumes_pb2.RemoveVolumeRequest(name="db"), ["volume db"]),
        ("Volumes/Prune", volumes_pb2.PruneVolumesRequest(), []),
        ("Containers/Rename", containers_pb2.RenameContainerRequest(ref="old", name="new"), ["container old"]),
        ("Containers/Attach", containers_pb2.StreamRequest(attach={"ref": "job"}), ["container job"]),
        ("Images/Remove", images_pb2.RemoveImageRequest(image="app:1"), ["image app:1"]),
        ("Images/Save", images_pb2.SaveImagesRequest(images=["a", "b"]), ["image a", "image b"]),
    ],
)
async def test_a_call_to_a_node_names_its_object(audited, method, first, named):
    subject = subject_of(PACKAGE + method, first.SerializeToString())
    targets = audit_targets(audited.store.view(), PACKAGE + method, subject)
    assert [f"{target.kind} {target.name}" for target in targets] == named


async def test_an_empty_or_malformed_request_to_a_node_names_nothing(audited):
    for method in (method for method, policy in POLICIES.items() if policy.runs is Runs.NODE):
        for data in (b"", b"\xff"):
            assert audit_targets(audited.store.view(), method, subject_of(method, data)) == []


def test_the_check_before_an_upload_is_no_download():
    assert is_stat(containers_pb2.CopyOutRequest(path="/etc", stat_only=True))
    assert not is_stat(containers_pb2.CopyOutRequest(path="/etc"))


@pytest.mark.parametrize(
    ("method", "token", "error", "results"),
    [
        ("Volumes/Remove", "", None, ["ok"]),
        ("Volumes/Remove", "", SwarmError(Code.FAILED_PRECONDITION, "in use"), ["failed_precondition"]),
        ("Volumes/Remove", "t1", None, ["started", "ok"]),
        ("Volumes/Remove", "t1", asyncio.CancelledError(), ["started", "interrupted"]),
        ("TaskAccess/Exec", "t1", asyncio.CancelledError(), ["ok"]),
        ("TaskAccess/Exec", "", SwarmError(Code.NOT_FOUND, "no such task"), ["ok", "not_found"]),
    ],
)
async def test_a_call_outside_the_store_is_recorded_with_its_result(audited, method, token, error, results):
    await audited.start()
    with suppress(SwarmError, asyncio.CancelledError):
        async with trail.AuditedCall(audited.trail, Principal("ada", (), token, method=PACKAGE + method)) as call:
            await call.start([AuditTarget("volume", "db")], "")
            if error:
                raise error
    assert [record.result for record in audited.records[1:]] == results


async def test_a_prune_names_what_it_removed(audited):
    await audited.start()
    method, names = f"{PACKAGE}Volumes/Prune", [f"v{number}" for number in range(trail.MAX_NAMED_REMOVALS + 5)]
    async with trail.AuditedCall(audited.trail, Principal("local", (), method=method)) as call:
        await call.start([AuditTarget("node", "one")], "")
        call.removed += pruned_targets(method, volumes_pb2.PruneVolumesResponse(names=names).SerializeToString())
    assert [target.name for record in audited.records[1:] for target in record.targets[1:]] == names[:-5]
    assert audited.records[-1].detail == "(5 more objects)"


async def test_a_restore_names_its_source(audited):
    await audited.start()
    backups = (RestoredBackup("db", "target", BackupPoint("0123456789", created_at=60.0)),)
    restore = VolumeTransfer("r", kind=TransferKind.RESTORE, volumes=("copy",), node_name="one", backups=backups)
    await audited.api.update(lambda tx: tx.create(VOLUME_TRANSFERS, restore))
    assert audited.records[-1].targets[0].name == "copy"
    assert audited.records[-1].detail == "from backup 01234567 of db, made 1970-01-01 00:01:00 UTC; to node one"
    request = restores_pb2.RestoreVolumesRequest(volumes=["a", "b"])
    assert [target.name for target in request_targets(audited.store.view(), request)] == ["a", "b"]


async def test_a_row_that_makes_room_for_a_new_one_is_no_removal(audited):
    await audited.start()
    await audited.api.update(lambda tx: (tx.delete(TOKENS, "t1"), tx.create(TOKENS, Token(id="t2", name="laptop")))[1])
    assert audited.records[-1].targets == (AuditTarget("token", "laptop", action="create"),)


async def test_a_copy_of_the_clusters_defaults_is_no_update(audited):
    await audited.start()
    old = await audited.store.update(lambda tx: tx.create(SERVICES, service()))
    await audited.api.update(lambda tx: tx.update(SERVICES, replace(old, has_safe_defaults=True)))
    assert len(audited.records) == 1


async def test_a_canceled_deploy_is_recorded_and_its_undo_is_no_rollback_by_its_author(audited):
    await audited.start()
    web = await audited.store.update(lambda tx: tx.create(SERVICES, service(image="new")))
    deploy = await audited.store.update(lambda tx: tx.create(STACK_DEPLOYS, StackDeploy("d", "shop", 3)))
    run = DeployRun(phase=DeployPhase.UNDOING)
    with acting_as(dataclasses.replace(ADA, method=f"{PACKAGE}Operations/CancelOperation")):
        deploy = await audited.api.update(lambda tx: tx.update(STACK_DEPLOYS, replace(deploy, run=run)))

    def undo(tx):
        tx.update(SERVICES, replace(web, spec=service(image="old").spec))
        events = (DeployEvent(DeployEventKind.ROLLED_BACK, web.name),)
        tx.update(STACK_DEPLOYS, replace(deploy, run=replace(run, events=events)))

    with acting_as(dataclasses.replace(ADA, method=f"{PACKAGE}Control/RollbackStack")):
        await audited.api.update(undo)
    assert [(record.call, record.targets[0].name) for record in audited.records[1:]] == [
        ("Operations.CancelOperation", "shop/3"),
        ("Deploys.AutomaticUndo", "shop_web"),
    ]


async def test_sign_ins_are_recorded_but_cannot_fill_the_log(audited):
    await audited.start()
    for _ in range(2 * trail.FAILURE_BURST):
        await audited.trail.record_sign_in(ADA)
    assert [record.detail for record in audited.records[1:]] == ["dashboard sign-in"] * trail.FAILURE_BURST


async def test_following_continues_when_the_manager_restores_a_snapshot(audited):
    await audited.start()
    request = audit_pb2.ReadAuditRequest(after=1, wait=True)
    waiting = asyncio.ensure_future(AuditServicer(audited.store, audited.clock).ReadAudit(request, None))
    await settle()
    await audited.store.restore(list(audited.store.snapshot()))
    assert (await waiting).page


async def test_a_client_that_follows_the_log_outlasts_a_timeout_but_not_an_outage(audited):
    await audited.start()
    servicer, responds = AuditServicer(audited.store, audited.clock), iter([True, False, True])

    async def read(request, **options):
        if not next(responds, False):
            await audited.clock.advance(options["timeout"])
            raise SwarmError(Code.DEADLINE_EXCEEDED, "no response")
        return await servicer.ReadAudit(request, None)

    call = Caller(settle, clock=audited.clock)
    pages = Audit(SimpleNamespace(ReadAudit=read), call).read(follow=True)
    await anext(pages)
    await audited.trail.record_access(ADA)
    assert [record.user for record in (await anext(pages)).records] == ["ada"]
    with pytest.raises(SwarmError, match="no response"):
        await anext(pages)


async def test_every_service_of_a_large_deploys_step_is_named():
    rows = [Service(id=f"s{number}", spec=ServiceSpec(name=f"s{number}")) for number in range(9)]
    async with running_store() as store:
        audited = Audited(store)
        await audited.start()
        with acting_as(dataclasses.replace(ADA, token_id="", in_deploy="d")):
            await audited.api.update(lambda tx: [tx.create(SERVICES, row).id for row in rows])
        targets = [target for record in store.view().all(AUDIT_RECORDS) for target in record.targets]
    assert sorted(target.name for target in targets if target.kind == "service") == [row.name for row in rows]
