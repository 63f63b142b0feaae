"""The check of a rollback that would change the project's files in a directory which other services use."""

from __future__ import annotations

from swarmpy.errors import precondition
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.sent_directories import other_files
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.services.project_files import changed_directories
from swarmpy.model.workload.service import Service


def check_lone_rollback(view: StoreView, service: Service, spec: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if the rollback of one service would change another service's files."""
    for restored in changed_directories(service, spec):
        for other, files in other_files(view, service):
            is_as_new = files.directory.deploy >= restored.directory.deploy and not files.directory.is_undone
            if is_as_new and files.payloads != restored.payloads and files.overlaps(restored):
                raise precondition(
                    f"service {service.name} cannot be rolled back alone, because that would change the files in "
                    f"{files.directory.path}, which {other.name} uses too: run `swarmpy stack rollback {service.stack}`"
                    ", or deploy the earlier files"
                )
