"""A `.env` value that has lost a part is reported however the stack uses it."""

from __future__ import annotations

import pytest


@pytest.mark.parametrize(
    ("keys", "is_used"),
    [
        ("secrets: [k]}}, secrets: {k: {environment: KEY}}", True),
        ("configs: [k]}}, configs: {k: {environment: KEY}}", True),
        ("environment: [KEY]}}", True),
        ("environment: {KEY: }}}", True),
        ("env_file: app.env}}", True),
        ("command: $URL}}", True),
        ("environment: [OTHER]}}", False),
    ],
)
def test_value_with_an_unset_variable_fails_a_strict_deploy(manager, tmp_path, keys, is_used):
    (tmp_path / ".env").write_text("KEY=some$thing\nURL=db://u:${KEY}@db\nOTHER=1\n")
    (tmp_path / "app.env").write_text("PASSWORD=${KEY}\n")
    (tmp_path / "compose.yaml").write_text(f"{{services: {{a: {{image: x, {keys}}}")
    result = manager(f"swarmpy stack deploy -d --strict -c {tmp_path}/compose.yaml s")
    assert (result.status, "KEY: the variable thing is not set" in result.err) == (int(is_used), is_used)
