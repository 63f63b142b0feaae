"""Secrets. They work like configs, but their data is sent only to nodes whose tasks use it."""

from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.payloads import payload_id

MAX_SECRET_BYTES: Final = 500 * 1024


class SecretSpec(Model, frozen=True):
    """The user-defined part of a secret. `data` is arbitrary bytes, at most `MAX_SECRET_BYTES`.

    The data is omitted from `repr`, and is encrypted with the cluster's `data_key` when stored.
    """

    name: str = ""
    labels: dict[str, str] = {}
    data: bytes = b""
    template_driver: str = ""

    def __repr__(self) -> str:
        return f"SecretSpec(name={self.name!r}, labels={self.labels!r})"

    def __rich_repr__(self) -> list[tuple[str, object]]:
        return [("name", self.name), ("labels", self.labels)]


class Secret(Model, frozen=True):
    """A stored secret. Its fields are the same as those of `Config`."""

    id: str
    spec: SecretSpec = SecretSpec()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    number: int = 1

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def payload(self) -> str:
        """The id of the current version of its data."""
        return payload_id(self.id, self.number)
