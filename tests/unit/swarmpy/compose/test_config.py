"""The output of `stack config`, which the Docker CLI must be able to read."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

from swarmpy.compose.config import resolved_config
from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load


def config(text: str, **environ: str) -> Any:
    loaded = load(["-"], environ, stdin=lambda: io.StringIO(text))
    services = convert(loaded.document, "s", directory=Path("/"), environ=environ).services
    return resolved_config(loaded.document, services).to_python()


def test_interpolated_numbers_and_booleans_keep_their_types() -> None:
    text = """
services:
  a:
    image: x
    tty: ${TTY}
    command: ["${N}", "${TTY}"]
    ports: ["${N}:80", {target: "${N}", published: "${N}5"}]
    ulimits: {nofile: "${N}", nproc: {soft: "${N}", hard: -1}}
    deploy: {replicas: "${N}", labels: {n: "${N}"}, update_config: {max_failure_ratio: "${RATIO}"}}
networks: {n: {external: "${TTY}"}}
"""
    found = config(text, N="3", TTY="true", RATIO=".5")
    assert found["services"]["a"] == {
        "image": "x",
        "tty": True,
        "command": ["3", "true"],
        "ports": ["3:80", {"target": 3, "published": 35}],
        "ulimits": {"nofile": 3, "nproc": {"soft": 3, "hard": -1}},
        "deploy": {"replicas": 3, "labels": {"n": "3"}, "update_config": {"max_failure_ratio": 0.5}},
    }
    assert found["networks"] == {"n": {"external": True}}
