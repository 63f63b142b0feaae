"""The rules that give a well-known database with one replica only one writer.

    a second server would start       so
    in an update or as a canary       the API stores the spec with stop-first, and without a canary
    on another node, in a partition   `Service.has_remote_database` gives the service `at_most_one`

The second row concerns only data on a file server, since a replica with local data waits for its node anyway. The
volume affinities `prefer` and `none` declare the data disposable, and turn both rules off.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, VOLUME_CLAIMS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch
from swarmpy.manager.volumes.location import claims_by, newest_first
from swarmpy.manager.volumes.replica_data import is_remote
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.changes.single_writers import (
    has_remote_database,
    is_single_database,
    one_writer_note,
    with_one_writer,
)
from swarmpy.model.workload.service import Service


def overlap_notes(spec: ServiceSpec) -> list[str]:
    """Return a note if `with_one_writer` changes a spec."""
    return [] if with_one_writer(spec) is spec else [one_writer_note(spec)]


def with_remote_database(view: StoreView, service: Service) -> Service:
    """Return the service with `has_remote_database` up to date; the same object if it already is."""
    is_found = False
    if service.spec.task.container.mounts and is_single_database(service.spec):
        claims = newest_first(claims_by(view, "service", service.name.casefold()))
        newest = {claim.source: claim for claim in reversed(claims)}
        remote = {source for source, claim in newest.items() if claim.is_known_remote or is_remote(view, source)}
        is_found = has_remote_database(service.effective_spec, remote)
    return service if service.has_remote_database == is_found else replace(service, has_remote_database=is_found)


async def mark_remote_databases(store: Store, watch: Watch) -> None:
    """Keep `Service.has_remote_database` up to date. `watch` must cover services and volume claims."""

    def mark(tx: Transaction, service_id: str) -> None:
        if (service := tx.get(SERVICES, service_id)) and (marked := with_remote_database(tx, service)) is not service:
            tx.update(SERVICES, marked)

    services = list(store.view().all(SERVICES))
    while True:
        view = store.view()
        await store.update_each([one.id for one in services if with_remote_database(view, one) is not one], mark)
        commits = [await watch.next(), *watch.drain()]
        view = store.view()
        names = {row.after.name.casefold() for commit in commits for row in commit.changes_to(SERVICES) if row.after}
        names.update(row.after.service for commit in commits for row in commit.changes_to(VOLUME_CLAIMS) if row.after)
        services = [service for name in sorted(names) for service in view.find(SERVICES, "name", name)]
