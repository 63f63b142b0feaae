"""The data that ties a service's tasks to their nodes: volumes, local directories and unsaved files."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarmpy.manager.orchestrator.version_facts import VersionFacts
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import VolumeNodeAffinity
from swarmpy.manager.volumes.groups import placement_affinity
from swarmpy.model.states import KeptFiles, TaskState
from swarmpy.model.storage.unsaved_files import UnsavedFiles
from swarmpy.model.workload.absence import SlotData
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

UnsavedFilesLookup = Callable[[str], Sequence[UnsavedFiles] | None]


class DataFacts:
    """Tells whether a task or its successor depends on data that only one node has."""

    def __init__(
        self, view: Callable[[], StoreView], service: Service, versions: VersionFacts, unsaved_files: UnsavedFilesLookup
    ) -> None:
        self._view, self._service, self._versions, self._unsaved_files = view, service, versions, unsaved_files
        self._data: dict[str, SlotData] = {}

    def slot_data(self, task: Task) -> SlotData:
        """Return whether the successor of a task would need the data on the task's node."""
        if task.id not in self._data:
            version = self._versions.get(self._versions.for_replacement(task))
            affinity = VolumeNodeAffinity() if version is None else placement_affinity(self._view(), task, version)
            if any(claim.is_released and claim.task_id == task.id for claim in affinity.claims):
                self._data[task.id] = SlotData.ABANDONED
            elif affinity.binding and affinity.binding[0].node_id == task.node_id:
                self._data[task.id] = SlotData.REQUIRED
            else:
                self._data[task.id] = SlotData.NONE
        return self._data[task.id]

    def has_local_data(self, task: Task) -> bool:
        """Return whether a task may have data on its node, even data that it could leave behind on a down node."""
        reported = self._unsaved_files(task.node_id)
        if reported is None and task.state >= TaskState.STARTING:
            return True
        unsaved = [files for files in reported or () if files.task_id == task.id]
        # A new worker has yet to search its tasks, and a faulty node may fail to. The task's row remembers.
        if task.kept_files is KeptFiles.DATA and not unsaved:
            return True
        if any(files.unacknowledged(self._service.acknowledged_files) for files in unsaved):
            return True
        affinity = placement_affinity(self._view(), task)
        here = (claim for claim in affinity.claims if claim.node_id == task.node_id)
        return bool(affinity.binding) or not all(claim.is_known_remote for claim in here)

    def is_held_by_directory(self, task: Task) -> bool:
        """Return whether the successor of a task would wait for the node that has its local directory."""
        affinity = placement_affinity(self._view(), task, self._versions.get(self._service.spec_version))
        return any(claim.is_node_data for claim in affinity.binding)
