"""The check that the specs which a stack's rollback restores do not need a service that has been removed. Pure.

A rollback creates no service. Here `web` would return to a name that no longer resolves, so the rollback is refused:

    before the deploy       after it         after a rollback
    postgres                db               db
    web: DB=postgres        web: DB=db       web: DB=postgres
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmpy.compose.plan import takes_data
from swarmpy.errors import precondition
from swarmpy.manager.deploys.data_users import stack_services
from swarmpy.manager.policy.quotes import sent_texts
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.policy.restored_policy import read_payload
from swarmpy.manager.store.tables import SERVICE_HISTORY
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.deploy_report import lasting_changes
from swarmpy.model.deploys.history import DeployChange, DeployRecord
from swarmpy.model.deploys.renames import has_same_image
from swarmpy.model.deploys.restrictions import keep_restrictions
from swarmpy.model.deploys.stack_deploy import DeployedService, DeployResult
from swarmpy.model.spec.payloads import archives, file_references
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import version_id

_WORD: Final = re.compile(r"(/{0,2})([\w.-]+)(://)?")
_MAX_SEARCHED_BYTES: Final = 64 * 1024
"""How much of each secret and config is searched for names, so that the leader does not stall."""


class MissingServices:
    """The services that a stack had before a deploy, and has no longer.

    Args:
        records: what the stack's latest deploy has done.
    """

    def __init__(self, view: StoreView, stack: str, records: Sequence[DeployRecord]) -> None:
        self._view, self._stack = view, stack
        self._present = {service.name: service.spec for service in stack_services(view, stack)}
        created = {record.name for record in records if record.change is DeployChange.CREATED}
        self._created = [spec for name, spec in self._present.items() if name in created]
        self._after: dict[str, tuple[str, ...]] = {}
        removed = dict.fromkeys(self._read_earlier_deploys(records))  # a user may have removed them since
        removed |= {record.name: record.before for record in records if record.change is DeployChange.REMOVED}
        self.specs = {
            name: spec or ServiceSpec(name=name) for name, spec in removed.items() if name not in self._present
        }

    def _read_earlier_deploys(self, records: Sequence[DeployRecord]) -> Iterator[str]:
        """Yield the services of the last complete deploys before `records`, and note their dependencies.

        A deploy that has failed or was rolled back counts only for the changes that it has left behind.
        """
        for deploy in stack_deploys(self._view, self._stack):
            is_earlier = all(entry.spec_revision < records[0].revision for entry in deploy.services)
            if deploy.run is None or not deploy.is_submitted or deploy.restore is not None or not is_earlier:
                continue
            names = [entry.name for entry in deploy.services]
            if is_abandoned := deploy.is_undone or deploy.result in (DeployResult.FAILED, DeployResult.ROLLED_BACK):
                undone = {entry.name for entry in deploy.services if self._is_undone(entry, records)}
                names = [name for name in lasting_changes(deploy.run) if name not in undone]
            after = {service.name: service.after for service in deploy.run.dependencies}
            self._after = {name: after.get(name, ()) for name in names} | self._after
            yield from names
            if not deploy.is_partial and not is_abandoned:
                return

    def _is_undone(self, entry: DeployedService, records: Sequence[DeployRecord]) -> bool:
        """Return whether a service no longer had the version from an earlier deploy when the latest one changed it."""
        for record in (record for record in records if record.name == entry.name):
            kept = self._view.get(SERVICE_HISTORY, version_id(record.id, entry.spec_version))
            return kept is not None and record.before is not None and kept.spec.task != record.before.task
        return False

    def check(self, earlier: Sequence[ServiceSpec]) -> None:
        """Raise FAILED_PRECONDITION if one of the specs that a rollback restores needs a missing service."""
        restored = [keep_restrictions(self._present[spec.name], spec) for spec in earlier if self.specs]
        remaining = (self._present | {spec.name: spec for spec in restored}).values()
        resolved = {name for spec in remaining for name in self._host_names(spec)}
        served = {route.address for spec in remaining for route in spec.routes}
        for spec in restored:
            for missing, reason in self._needs(spec, resolved, served):
                raise precondition(
                    f"stack {self._stack} cannot be rolled back, so nothing was changed: service {missing} was "
                    f"removed, and {reason}. A rollback creates no service: deploy the earlier Compose file with "
                    f"--prune. If it is not needed, use `swarmpy service rollback {spec.name}`"
                )

    def _needs(self, spec: ServiceSpec, resolved: set[str], served: set[str]) -> Iterator[tuple[str, str]]:
        """Yield each missing service that a restored spec needs, with the evidence."""
        present = self._present[spec.name]
        # Count only the mentions that the deploy has dropped: `POSTGRES_USER=postgres` stays when the host is renamed.
        dropped = _count_words(self._texts(spec)) - _count_words(self._texts(present))
        lost_routes = {route.address for route in present.routes} - served
        subject = f"the earlier version of {spec.name}"
        for name, missing in self.specs.items():
            if addresses := lost_routes.intersection(route.address for route in missing.routes):
                yield name, f"{spec.name} would drop the route {min(addresses)}, which it took from that service"
            if missing.mode.kind.is_job:
                continue
            if hosts := dropped.keys() & (self._host_names(missing) - resolved):
                yield name, f"{subject} refers to it as `{min(hosts)}`"
            if spec.task == present.task or self._short_name(name) in resolved:
                continue
            if name in self._after.get(spec.name, ()):
                yield name, f"{subject} depends on it"
            if (successor := self._successor(missing, spec)) and _may_hide_names(spec, present, missing):
                yield name, f"{subject} may still call it by that name, although {successor} has taken its place"

    def _successor(self, missing: ServiceSpec, client: ServiceSpec) -> str:
        """Return the new name of a renamed service. An image that its client also runs is no sign of a rename."""
        for spec in self._created:
            if takes_data(spec, missing) or (has_same_image(spec, missing) and not has_same_image(client, missing)):
                return spec.name
        return ""

    def _short_name(self, name: str) -> str:
        return name.removeprefix(f"{self._stack}_").lower()

    def _host_names(self, spec: ServiceSpec) -> set[str]:
        aliases = (alias.lower() for network in spec.task.networks for alias in network.aliases)
        return {spec.name.lower(), self._short_name(spec.name), *aliases}

    def _texts(self, spec: ServiceSpec) -> Iterator[str]:
        """Yield the settings of a service in which it may name other services."""
        container = spec.task.container
        yield from (entry.partition("=")[2] for entry in container.env)
        yield from (*container.command, *container.args)
        yield from (word for check in (container.healthcheck, container.readiness) if check for word in check.test)
        yield from (route.forward_auth.service for route in spec.routes if route.forward_auth)
        for _, reference in file_references(container):
            if not reference.archive_part and (data := read_payload(self._view, reference.payload)):
                yield data[:_MAX_SEARCHED_BYTES].decode(errors="replace")
        yield from sent_texts(self._view, container)


def _count_words(texts: Iterable[str]) -> Counter[str]:
    """Count the words that may be host names, and so are neither part of a path nor a URL's scheme."""
    found = (match for text in texts for match in _WORD.findall(text.lower()))
    return Counter(word.removeprefix("tasks.") for slashes, word, scheme in found if slashes != "/" and not scheme)


def _may_hide_names(earlier: ServiceSpec, present: ServiceSpec, peer: ServiceSpec) -> bool:
    """Return whether a service shares a network with `peer`, and returns to another image or to other sent files."""
    old, new = earlier.task.container, present.task.container
    networks = {network.target for network in earlier.task.networks}
    is_connected = any(network.target in networks for network in peer.task.networks)
    return is_connected and (old.image != new.image or archives(old) != archives(new))
