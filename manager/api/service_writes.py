"""The writes of a service within a transaction, each with its checks. They act for the current caller."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

import msgspec

from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, precondition
from swarmpy.manager.access.admission import check_spec, confine_rollback, confine_rollback_target, confine_spec
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.backup_checks import check_backups
from swarmpy.manager.api.credentials import (
    check_credentials,
    inherited_credentials,
    update_credentials,
)
from swarmpy.manager.api.deploy_records import amend_deploy_record, forget_service, note_separate_change, record_deploy
from swarmpy.manager.api.payloads import pin_payloads, unpin_payloads
from swarmpy.manager.api.rollout_checks import (
    check_canary_endpoints,
    update_warnings,
)
from swarmpy.manager.api.route_moves import SubPaths, offer_routes, spec_after_rollback, specs_before_latest_deploy
from swarmpy.manager.api.route_options import check_route_options
from swarmpy.manager.api.routes import check_routes
from swarmpy.manager.api.scale_checks import check_replicas
from swarmpy.manager.api.secret_variables import check_variables
from swarmpy.manager.api.service_checks import check_feature_levels, check_ports, resolve_networks
from swarmpy.manager.api.update_effects import resume_update, update_job_runs, without_run_request
from swarmpy.manager.images.limits import check_image_exists
from swarmpy.manager.policy.autoscaling import carry_over_replicas
from swarmpy.manager.policy.baseline import record_baseline
from swarmpy.manager.policy.history import (
    amend_history,
    archive_version,
    earlier_versions,
    inherited_source,
)
from swarmpy.manager.policy.port_access import port_notes, with_restored_port_rules
from swarmpy.manager.policy.route_handovers import ports_to_keep
from swarmpy.manager.policy.task_template import find_matching_version
from swarmpy.manager.policy.update_policy import rollback_target, with_cluster_defaults
from swarmpy.manager.store.tables import SERVICE_HISTORY, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import cluster_level
from swarmpy.manager.volumes.checks.rename_checks import check_renames
from swarmpy.manager.volumes.image_volumes import keep_engine_data
from swarmpy.manager.volumes.replica_data import gathering_notes
from swarmpy.manager.volumes.sent_directories import record_sent_directories
from swarmpy.manager.volumes.single_writers import overlap_notes, with_remote_database
from swarmpy.model import features
from swarmpy.model.deploys.port_rules import rules_after_write
from swarmpy.model.networking.endpoints import ServicePort
from swarmpy.model.old_formats import dropped_legacy_paths
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.states import UpdateState
from swarmpy.model.storage.changes.single_writers import with_one_writer
from swarmpy.model.storage.image_volumes import inherited_paths, with_image_volumes
from swarmpy.model.storage.services.project_files import check_file_changes
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.helper_services import helped_name, is_helper
from swarmpy.model.workload.hook import HookState, is_hook_job
from swarmpy.model.workload.route_claims import released_specs
from swarmpy.model.workload.service import (
    RegistryAuth,
    Service,
    ServiceVersion,
    SourceRevision,
    UpdateStatus,
    VersionOrigin,
    version_id,
)
from swarmpy.model.workload.template import lasting_template, target_ports
from swarmpy.model.workload.verdict import Baseline


class WriteOptions(NamedTuple):
    """The options for creating or updating a service, apart from its spec.

    Attributes:
        auth: registry credentials; None keeps the earlier ones for the image's registry. Changing only these does not
            replace running tasks.
        take_routes: remove conflicting routes from the other services of its stack, instead of refusing them.
        source: the Git commit to show in the history.
        baseline: the earlier behavior that the new version is compared with; None derives it from the service's current
            tasks.
        empty_directories: see `hidden_data_problems`.
    """

    auth: RegistryAuth | None = None
    deploy_id: str = ""
    take_routes: bool = False
    source: SourceRevision | None = None
    baseline: Baseline | None = None
    empty_directories: Collection[str] = ()


def create_service(
    tx: Transaction, service_id: str, spec: ServiceSpec, options: WriteOptions, now_s: float
) -> tuple[Service, list[str]]:
    """Create a service from an already validated spec, and return the service with any warnings."""
    auth, deploy_id = options.auth, options.deploy_id
    check_spec(tx, spec, None)
    check_image_exists(tx, spec.task.container.image)
    _check_name(tx, spec)
    warnings, spec = _notes(tx, spec, None, deploy_id), with_one_writer(spec)
    warnings += [*update_warnings(None, spec), *check_backups(tx, None, spec, deploy_id)]
    check_replicas(tx, None, spec)
    check_ports(tx, spec, service_id)
    check_renames(tx, spec, None, deploy_id, now_s)
    check_credentials(spec, auth)
    check_feature_levels(tx, spec)
    if options.take_routes:
        _release_routes(tx, spec, deploy_id, now_s)
    check_routes(tx, spec, service_id, now_s)
    check_route_options(tx, spec, None, in_deploy=bool(deploy_id))
    wanted = confine_spec(tx, pin_payloads(tx, resolve_networks(tx, spec)), None)
    warnings.extend(check_variables(tx, None, wanted, deploy_id))
    service = Service(id=service_id, spec=wanted, created_at=now_s, updated_at=now_s, spec_revision=tx.revision)
    service = with_remote_database(tx, keep_engine_data(tx, with_cluster_defaults(tx, service)))
    mounted = with_image_volumes(wanted, service.image_volumes, service_id)
    tx.create(SERVICE_VERSIONS, _new_version(service_id, 1, mounted, target_ports(wanted), auth, now_s))
    service = record_sent_directories(tx, service)
    origin = VersionOrigin(user=current_caller().user, source=options.source)
    rules = rules_after_write(None, wanted)
    service = msgspec.structs.replace(service, origin=origin, baseline=options.baseline, port_rules=rules)
    service = msgspec.structs.replace(service, is_on_trial=bool(deploy_id) and spec.file_defaults.lacks_restart_policy)
    record_deploy(tx, deploy_id, None, service, now_s)
    return tx.create(SERVICES, update_job_runs(tx, service)), warnings


def update_service(
    tx: Transaction, service: Service, spec: ServiceSpec, options: WriteOptions, now_s: float
) -> tuple[Service, list[str]]:
    """Update a service to an already validated spec, and return the service with any warnings."""
    auth, deploy_id = options.auth, options.deploy_id
    # Updating a secret or config does not always update the jobs that use it, since that would run them. So drop a
    # job's pinned versions here, to give the job the latest data.
    wanted = unpin_payloads(spec) if spec.mode.kind.is_job else spec
    check_spec(tx, wanted, service)
    check_credentials(wanted, auth)
    check_feature_levels(tx, wanted)
    resolved = confine_spec(tx, pin_payloads(tx, resolve_networks(tx, wanted)), service)
    warnings, resolved = _notes(tx, resolved, service, deploy_id), with_one_writer(resolved)
    warnings += _check_update(tx, service, resolved, options, now_s)
    if options.take_routes:
        _release_routes(tx, resolved, deploy_id, now_s)
    guarded = msgspec.structs.replace(service, port_rules=rules_after_write(service, resolved))
    replaced = replace_spec(tx, guarded, resolved, auth, now_s, source=options.source)
    if deploy_id:
        record_deploy(tx, deploy_id, service, replaced, now_s)
    else:
        amend_deploy_record(tx, service, replaced.spec)
    if wanted.mode.kind.is_job:
        return replaced, warnings
    replaced = msgspec.structs.replace(replaced, baseline=options.baseline or replaced.baseline)
    return tx.update(SERVICES, resume_update(replaced, service.spec)), warnings


def remove_service(tx: Transaction, service: Service, deploy_id: str, now_s: float) -> None:
    """Delete a service with its helper services and its history. This stops the service's tasks."""
    tx.delete(SERVICES, service.id)
    # Mark the running tasks, so that a later service of the same name waits until they have stopped.
    if service.at_most_one:
        for task in [task for task in tx.find(TASKS, "service_id", service.id) if task.occupies_node]:
            tx.update(TASKS, msgspec.structs.replace(task, at_most_one=True))
    for helper in [other for other in tx.all(SERVICES) if helped_name(other.name) == service.name]:
        tx.delete(SERVICES, helper.id)
    if deploy_id:
        record_deploy(tx, deploy_id, service, None, now_s)
    elif not is_helper(service.name):
        forget_service(tx, service)
    for entry in earlier_versions(tx, service.id):
        tx.delete(SERVICE_HISTORY, entry.id)


def restore_spec(
    tx: Transaction,
    service: Service,
    spec: ServiceSpec,
    now_s: float,
    *,
    auth: RegistryAuth | None = None,
    restored_from: int = 0,
    sub_paths: SubPaths | None = None,
) -> Service:
    """Roll a service back to a spec that it had before.

    A rollback neither weakens the protection of the service's data, nor opens a route that is now restricted. It
    takes its routes back from other services of the stack, and does not run a scheduled job.

    Args:
        restored_from: the version that had the spec; 0 to find it.
        sub_paths: the `dropped_sub_paths` of the stack's rollback that this is a part of.
    """
    spec = without_run_request(spec, service.spec)
    spec = spec_after_rollback(tx, service.spec, spec, sub_paths)
    check_spec(tx, spec, service)
    check_credentials(spec, auth)
    check_feature_levels(tx, spec)
    versions = tx.find(SERVICE_VERSIONS, "service_id", service.id)
    if not restored_from and (found := find_matching_version(spec, versions)):
        restored_from = found.number
    resolved = confine_rollback(tx, pin_payloads(tx, resolve_networks(tx, spec)), service)
    check_ports(tx, resolved, service.id)  # before any write, since `stack rollback` then tries another service first
    _release_routes(tx, resolved, "", now_s)
    offer_routes(tx, service, resolved, specs_before_latest_deploy(tx, service.stack))
    guarded = with_restored_port_rules(service, restored_from)
    replaced = replace_spec(tx, guarded, resolved, auth, now_s, restored_from, is_rollback=True)
    return replaced if spec.mode.kind.is_job else tx.update(SERVICES, _mark_rolling_back(replaced))


def _notes(tx: Transaction, spec: ServiceSpec, service: Service | None, deploy_id: str) -> list[str]:
    """Return what the managers decide for the service's data and ports. A deploy has these notes from its dry run."""
    if deploy_id:
        return []
    notes = [*overlap_notes(spec), *gathering_notes(tx, spec, None if service is None else service.spec)]
    return [*notes, *port_notes(service, with_one_writer(spec))]


def _check_update(
    tx: Transaction, service: Service, spec: ServiceSpec, options: WriteOptions, now_s: float
) -> list[str]:
    """Check a resolved spec against the service's present one, and return the warnings."""
    deploy_id = options.deploy_id
    check_canary_endpoints(service, spec)
    check_file_changes(service, spec, is_upgrading=cluster_level(tx) < features.DATA_RULES)
    check_route_options(tx, spec, service.spec, in_deploy=bool(deploy_id))
    check_replicas(tx, service, spec)
    check_renames(tx, spec, service, deploy_id, now_s, options.empty_directories)
    return [
        *update_warnings(service, spec),
        *check_backups(tx, service.spec, spec, deploy_id),
        *check_variables(tx, service.spec, spec, deploy_id),
    ]


def _release_routes(tx: Transaction, spec: ServiceSpec, deploy_id: str, now_s: float) -> None:
    """Remove from the stack's other services every route that conflicts with a route in `spec`."""
    stack = spec.labels.get(STACK_LABEL)
    others = tx.find(SERVICES, "stack", stack) if stack and spec.routes else ()
    for holder, released in released_specs(spec, (other for other in others if other.stack == stack)):
        check_spec(tx, released, holder)
        offer_routes(tx, holder, released, [spec])
        replaced = replace_spec(tx, holder, confine_spec(tx, released, holder), None, now_s)
        note_separate_change(tx, holder, replaced)
        record_deploy(tx, deploy_id, holder, replaced, now_s)


def validate(spec: ServiceSpec) -> None:
    problems = validate_service(spec)
    if problems:
        raise InvalidSpecError(problems)


def refuse_helper(name: str) -> None:
    if is_helper(name):
        role = f"job {name} runs a hook" if is_hook_job(name) else f"service {name} loads a dump"
        raise precondition(f"{role} and cannot be changed: update service {helped_name(name)} instead")


def _check_name(tx: Transaction, spec: ServiceSpec) -> None:
    taken = tx.find(SERVICES, "name", spec.name)
    for other in taken:
        raise SwarmError(
            Code.ALREADY_EXISTS, f"service {other.name} already exists: choose another name, or update that service"
        )


def _check_identity(service: Service, spec: ServiceSpec) -> None:
    refuse_helper(service.name)
    if spec.name != service.name:
        raise invalid(f"service {service.name} cannot be renamed to {spec.name!r}: create a new service instead")
    if spec.mode.kind is not service.spec.mode.kind:
        raise invalid(f"the mode of service {service.name} cannot be changed: create a new service instead")
    if service.image_volumes and spec.labels.get(STACK_LABEL) != service.spec.labels.get(STACK_LABEL):
        raise precondition(
            f"service {service.name} would lose its image volumes, whose names depend on its stack: keep the label "
            f"{STACK_LABEL} as it is, or create a new service that mounts those volumes by name"
        )


def replace_spec(
    tx: Transaction,
    service: Service,
    spec: ServiceSpec,
    auth: RegistryAuth | None,
    now_s: float,
    restored_from: int = 0,
    source: SourceRevision | None = None,
    *,
    is_rollback: bool = False,
) -> Service:
    _check_identity(service, spec)
    spec = with_one_writer(spec)
    if spec.task.container.image != service.spec.task.container.image:
        check_image_exists(tx, spec.task.container.image)
    check_ports(tx, spec, service.id)
    check_routes(tx, spec, service.id, now_s)
    # A hook runs only once per version, so retrying a failed hook takes a new version. Scaling is not a retry.
    is_retry = service.hook_state is HookState.FAILED and spec.mode == service.spec.mode
    before = service.previous_spec
    # A repeated deploy of the same spec, even with new credentials, does not change the rollback target.
    # Nor does an extra run of a scheduled job.
    if is_retry or spec != without_run_request(service.spec, spec):
        before = confine_rollback_target(tx, rollback_target(service, spec), service, spec)
        amend_history(tx, service, spec)
    before = before and without_run_request(before, spec)
    changed = msgspec.structs.replace(
        with_cluster_defaults(tx, service), spec=spec, previous_spec=before, updated_at=now_s, spec_revision=tx.revision
    )
    if auth is not None:
        update_credentials(tx, service.id, auth)
    if task_template(spec) != task_template(service.spec):
        changed = msgspec.structs.replace(changed, kept_ports=ports_to_keep(tx, service, spec))
    ports = target_ports(spec, changed.kept_ports)
    if is_retry or task_template(service.spec) not in (task_template(spec), (spec.task, ports)):
        source = source or inherited_source(tx, service, spec, restored_from)
        origin = VersionOrigin(user=current_caller().user, restored_from=restored_from, source=source)
        changed = msgspec.structs.replace(changed, origin=origin, baseline=record_baseline(tx, service, spec, now_s))
        number = service.spec_version + 1
        pull_auth = auth or inherited_credentials(tx, service.id, spec)
        archive_version(tx, service)
        paths = dict.fromkeys((*changed.image_volumes, *dropped_legacy_paths(changed.spec, service.spec)))
        changed = msgspec.structs.replace(changed, image_volumes=inherited_paths(spec, paths, service.id))
        if lasting_template(spec) != lasting_template(service.spec):  # skipped for a mere restart
            changed = keep_engine_data(tx, changed)
        mounted = with_image_volumes(spec, changed.image_volumes, service.id)
        version = _new_version(service.id, number, mounted, ports, pull_auth, now_s)
        base = tx.get(SERVICE_VERSIONS, version_id(service.id, restored_from or service.spec_version))
        restarts = base.restarts if base and base.task.force_update == spec.task.force_update else 0
        tx.create(SERVICE_VERSIONS, msgspec.structs.replace(version, restarts=restarts))
        # The previous update's status and rebalancing moves do not apply to this update, which reschedules all tasks.
        changed = msgspec.structs.replace(changed, spec_version=number, update_status=UpdateStatus(), moves=())
        changed = record_sent_directories(tx, changed, is_rollback=is_rollback)
    elif spec.labels != service.spec.labels:
        _relabel(tx, changed)
    return tx.update(SERVICES, update_job_runs(tx, carry_over_replicas(service, changed), service.spec))


def _relabel(tx: Transaction, service: Service) -> None:
    """Copy the service's labels to its current version, for future tasks to use. Running tasks are not replaced."""
    version = tx.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    assert version is not None, "each service has its version"
    tx.update(SERVICE_VERSIONS, msgspec.structs.replace(version, labels=service.spec.labels))


def _mark_rolling_back(service: Service) -> Service:
    """Mark a service as rolling back, so that it uses its rollback policy and its status shows a rollback."""
    status = UpdateStatus(
        state=UpdateState.ROLLBACK_STARTED, started_at=service.updated_at, message="rollback requested"
    )
    return msgspec.structs.replace(service, update_status=status, baseline=None)


def task_template(spec: ServiceSpec) -> tuple[object, ...]:
    """Return the parts of a spec that define a task. Specs with equal templates have interchangeable tasks."""
    return (spec.task, target_ports(spec))


def _new_version(
    service_id: str,
    number: int,
    spec: ServiceSpec,
    ports: tuple[ServicePort, ...],
    pull_auth: RegistryAuth | None,
    now_s: float,
) -> ServiceVersion:
    return ServiceVersion(
        id=version_id(service_id, number),
        service_id=service_id,
        number=number,
        name=spec.name,
        labels=spec.labels,
        task=spec.task,
        ports=ports,
        created_at=now_s,
        pull_auth=pull_auth,
    )
