"""The changes that `stack plan` reports, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from swarmpy.compose.plan import DeployAction

if TYPE_CHECKING:
    from swarmpy.compose.diff.diff import ComposeKeyChange

_SIGNS: Final = {DeployAction.CREATE: "+", DeployAction.UPDATE: "~", DeployAction.RETRY: "~", DeployAction.REMOVE: "-"}


class PlannedChange(NamedTuple):
    """What a deploy would do to one object. `kind` is `service`, `network`, `secret`, `config` or `files`.

    Only services and networks have a `summary`. For a service update, `keys` lists the Compose keys that change. Any
    values that must be hidden are already masked.
    """

    action: DeployAction
    kind: str
    name: str
    summary: str = ""
    replaces_tasks: bool = False
    keys: Sequence[ComposeKeyChange] = ()

    def lines(self) -> Iterator[str]:
        yield f"{_SIGNS[self.action]} {self.kind} {self.name}" + (self.summary and f": {self.summary}")
        yield from (f"    {key}" for key in self.keys)

    def as_document(self) -> dict[str, Any]:
        return {
            "Action": self.action.value,
            "Kind": self.kind,
            "Name": self.name,
            "Summary": self.summary,
            "ReplacesTasks": self.replaces_tasks,
            "Keys": [key.as_document() for key in self.keys],
        }
