"""Secrets. They work like configs, but their data is sent only to nodes whose tasks use it."""

from typing import Final

from swarmpy.model.spec.payloads import DataObject, DataSpec

MAX_SECRET_BYTES: Final = 500 * 1024


class SecretSpec(DataSpec, frozen=True):
    """The user-defined part of a secret. `data` is arbitrary bytes, at most `MAX_SECRET_BYTES`.

    The data is omitted from `repr`, and is encrypted with the cluster's `data_key` when stored.
    """

    def __repr__(self) -> str:
        return f"SecretSpec(name={self.name!r}, labels={self.labels!r})"

    def __rich_repr__(self) -> list[tuple[str, object]]:
        return [("name", self.name), ("labels", self.labels)]


class Secret(DataObject, frozen=True):
    """A stored secret. Its fields are the same as those of `Config`."""

    spec: SecretSpec = SecretSpec()
