"""Caches that make listing containers cheap: their views and messages, and the details read from their files."""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.network.attachment import Attachment
from swarmpy.worker.standalone.container_cache import ContainerListCache, read_details
from swarmpy.worker.standalone.view import RuntimeDetails
from tests.support.containers import image
from tests.unit.worker.standalone.test_lifecycle import record


def test_only_changed_containers_are_rebuilt() -> None:
    shown, one, seen = ContainerListCache(), record(), RuntimeDetails(log_path="/logs")
    first = shown.get_view(one, None, seen)
    message = shown.get_message(first)
    assert shown.get_view(msgspec.structs.replace(one), None, seen) is first
    assert shown.get_message(first) is message
    renamed = shown.get_view(msgspec.structs.replace(one, name="other"), None, seen)
    assert (renamed.name, shown.get_message(renamed).name) == ("other", "other")
    assert shown.get_view(one, None, RuntimeDetails(log_path="/elsewhere")).log_path == "/elsewhere"


def test_address_is_from_the_current_run(tmp_path: Path) -> None:
    files = ContainerFiles(tmp_path)
    files.root.mkdir()
    for address in ("172.18.0.4", "172.18.0.5"):
        files.save_attachment(Attachment("/run/netns/a", address=address))
        os.utime(files.root, (1, 1))  # files are written in place: the directory does not tell
        assert read_details(LogDriver(), tmp_path / "logs").address == address


def test_image_id_is_from_the_prepared_image(tmp_path: Path) -> None:
    assert read_details(LogDriver(), tmp_path / "logs").image_id == ""
    files = ContainerFiles(tmp_path)
    files.create_directory()
    files.save_image(image())
    assert read_details(LogDriver(), tmp_path / "logs").image_id == "sha256:3"


def test_hostname_from_release_0_1_0_is_reported(tmp_path: Path) -> None:
    files = ContainerFiles(tmp_path)
    files.create_directory()
    assert read_details(LogDriver(), tmp_path / "logs").hostname == ""
    (files.root / "hosts").write_text("")
    (files.root / "hostname").write_text("5jk6fzhrrokd\n")
    assert read_details(LogDriver(), tmp_path / "logs").hostname == "5jk6fzhrrokd"
