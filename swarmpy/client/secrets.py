"""Client calls for secrets."""

from __future__ import annotations

from swarmpy.client.data_objects import DataObjects
from swarmpy.client.results import UpdatedSecret
from swarmpy.model.spec.secret import Secret, SecretSpec


class Secrets(DataObjects[SecretSpec, Secret, UpdatedSecret]):
    """Secret operations (`client.secrets`). A `ref` is tried as a full id, a name, then a unique id prefix."""

    _noun, _row, _updated = "secret", Secret, UpdatedSecret
