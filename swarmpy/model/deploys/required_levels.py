"""The feature levels that a service's spec needs before it may be stored.

The leader checks them in its transaction. A follower checks them before it relays a request, because a leader of the
last release would silently drop the fields that it does not know.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.model import features
from swarmpy.model.spec.fields import fields_by_path, paths_in_use
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.dump_commands import uses_built_in_commands
from swarmpy.model.storage.sent_directories import merged_volumes


def required_levels(spec: ServiceSpec) -> Iterator[tuple[str, int]]:
    """Yield a name for error messages and the feature level of each field that the spec sets, if its row has one."""
    for path in dict.fromkeys(paths_in_use(spec)):
        if (field := fields_by_path()[path]).level:
            yield f"services with {field.flag or path}", field.level
    if merged_volumes(spec.task.container):  # COMPAT(0.11.0)
        yield "tracked files in a data directory", features.DATA_RULES
    if uses_built_in_commands(spec.backup):  # COMPAT(0.11.0)
        yield "built-in dump commands", features.DATA_RULES
