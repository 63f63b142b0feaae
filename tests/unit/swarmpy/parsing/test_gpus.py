"""Parsing of `--gpus`, and the environment variables that it sets."""

from __future__ import annotations

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import ContainerSpec, Isolation
from swarmpy.parsing.gpus import parse_gpus, with_gpus


@pytest.mark.parametrize(
    ("text", "env"),
    [
        ("all", ("NVIDIA_VISIBLE_DEVICES=all",)),
        ("-1", ("NVIDIA_VISIBLE_DEVICES=all",)),
        ("2", ("NVIDIA_VISIBLE_DEVICES=0,1",)),
        ('"device=1,GPU-3a"', ("NVIDIA_VISIBLE_DEVICES=1,GPU-3a",)),
        ("driver=nvidia,count=all", ("NVIDIA_VISIBLE_DEVICES=all",)),
        ("capabilities=utility", ("NVIDIA_VISIBLE_DEVICES=0", "NVIDIA_DRIVER_CAPABILITIES=utility")),
    ],
)
def test_gpus_flag_sets_runtime_and_environment(text: str, env: tuple[str, ...]) -> None:
    assert with_gpus(ContainerSpec(), parse_gpus(text)) == ContainerSpec(env=env, isolation=Isolation(runtime="nvidia"))


def test_explicit_runtime_is_kept() -> None:
    container = ContainerSpec(isolation=Isolation(runtime="own"))
    assert with_gpus(container, parse_gpus("all")).isolation.runtime == "own"


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("some", 'invalid number of GPUs "some": use all or a whole number'),
        ("size=2", "size is not one of count, device, capabilities and driver"),
        ("driver=amd", "the device driver amd"),
        ("1000000000000000", "cannot request 1000000000000000 GPUs: a container can have at most 1024"),
    ],
)
def test_invalid_gpus_value_is_rejected(text: str, sentence: str) -> None:
    with pytest.raises(SwarmError, match=sentence):
        parse_gpus(text)
