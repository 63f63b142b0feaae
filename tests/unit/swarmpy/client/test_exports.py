"""Tests of the lazy exports of `swarmpy.client`."""

from __future__ import annotations

import pytest

from swarmpy import client

RENAMED = {"Written": "ServiceWriteResult", "ReleasePolicy": "RolloutPolicy"}


def test_every_exported_name_is_importable() -> None:
    assert sorted(client.__all__) == sorted(
        name for names in client._EXPORTS_BY_MODULE.values() for name in names.split()
    )
    for name in client.__all__:
        assert getattr(client, name).__name__ == RENAMED.get(name, name)


def test_unknown_names_raise_attribute_error() -> None:
    with pytest.raises(AttributeError, match="has no attribute 'Nothing'"):
        vars(client)["__getattr__"]("Nothing")
