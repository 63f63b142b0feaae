"""A container's argv and environment, beyond the cases in tests/testdata/oci."""

from __future__ import annotations

from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.worker.oci.command import INIT_TARGET, build_argv, build_env, resolve_command
from tests.support.oci import ImageValues


def test_image_variable_can_be_unset() -> None:
    image = ImageValues(env=("PATH=/bin", "PROXY=x", "KEPT=1"))
    found = build_env(image, {"HOSTNAME": "a"}, [("B", "2")], ["PROXY", "NONE"])
    assert found == {"PATH": "/bin", "KEPT": "1", "HOSTNAME": "a", "B": "2"}


def test_init_process_is_not_part_of_the_displayed_command() -> None:
    container, image = ContainerSpec(args=("sleep", "9"), init=True), ImageValues()
    assert resolve_command(container, image) == ("sleep", "9")
    assert build_argv(container, image) == (INIT_TARGET, "--", "sleep", "9")
