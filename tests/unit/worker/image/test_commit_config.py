"""The image config created by `commit`."""

from __future__ import annotations

import json
from typing import Any

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import ContainerSpec, Healthcheck
from swarmpy.worker.image.commit_config import CommitSettings, build_commit_config

BASE = {
    "architecture": "amd64",
    "os": "linux",
    "container": "0123",
    "config": {"Env": ["PATH=/bin", "A=1"], "Entrypoint": ["run"], "Cmd": ["it"], "Labels": {"of": "base"}},
    "rootfs": {"type": "layers", "diff_ids": ["sha256:1"]},
    "history": [{"created_by": "base"}],
}


PLAIN = ContainerSpec()


def made(container: ContainerSpec = PLAIN, *changes: str, **fields: Any) -> Any:
    amendment = CommitSettings(container, ("sh", "-c", "a b"), changes, **fields)
    return json.loads(build_commit_config(json.dumps(BASE).encode(), "sha256:2", amendment))


def test_a_layer_and_a_line_of_history_are_added() -> None:
    document = made(author="ann", message="why", created="2026-01-02T03:04:05+00:00")
    assert document["rootfs"] == {"type": "layers", "diff_ids": ["sha256:1", "sha256:2"]}
    assert document["config"] == BASE["config"]
    assert (document["architecture"], document["author"], "container" in document) == ("amd64", "ann", False)
    line = {"created": "2026-01-02T03:04:05+00:00", "created_by": "sh -c 'a b'", "comment": "why", "author": "ann"}
    assert document["history"] == [{"created_by": "base"}, line]


def test_container_settings_are_merged_into_the_config() -> None:
    container = ContainerSpec(args=("other",), env=("A=2", "B="), user="1", workdir="/w", labels={"x": "y"})
    config = made(container)["config"]
    assert (config["Entrypoint"], config["Cmd"]) == (["run"], ["other"])
    assert config["Env"] == ["PATH=/bin", "A=2", "B="]
    assert (config["User"], config["WorkingDir"], config["Labels"]) == ("1", "/w", {"of": "base", "x": "y"})
    assert made(ContainerSpec(env=("PATH",)))["config"]["Env"] == ["A=1"]
    config = made(ContainerSpec(command=("own",)))["config"]
    assert (config["Entrypoint"], config["Cmd"]) == (["own"], None)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ('CMD ["httpd", "-f"]', {"Cmd": ["httpd", "-f"]}),
        ("cmd httpd -f", {"Cmd": ["/bin/sh", "-c", "httpd -f"]}),
        ('ENTRYPOINT ["sh"]', {"Entrypoint": ["sh"], "Cmd": None}),
        ("ENV A=3 B='c d'", {"Env": ["PATH=/bin", "A=3", "B=c d"]}),
        ("ENV A all of it", {"Env": ["PATH=/bin", "A=all of it"]}),
        ('ENV PATH=/opt:$PATH A="${A} $NONE"', {"Env": ["PATH=/opt:/bin", "A=1 "]}),
        ("ENV A='$PATH' B=\\$A", {"Env": ["PATH=/bin", "A=$PATH", "B=$A"]}),
        ("""ENV A="it's $PATH, isn't it" B='$A'""", {"Env": ["PATH=/bin", "A=it's /bin, isn't it", "B=$A"]}),
        ("ENV B$A=$A", {"Env": ["PATH=/bin", "A=1", "B1=1"]}),
        ("LABEL of.$A=b", {"Labels": {"of": "base", "of.1": "b"}}),
        ("WORKDIR /srv$PATH", {"WorkingDir": "/srv/bin"}),
        ("CMD echo $PATH", {"Cmd": ["/bin/sh", "-c", "echo $PATH"]}),
        ("EXPOSE 80 53/udp", {"ExposedPorts": {"80/tcp": {}, "53/udp": {}}}),
        ("LABEL a=b", {"Labels": {"of": "base", "a": "b"}}),
        ('VOLUME ["/data"]', {"Volumes": {"/data": {}}}),
        ("USER web", {"User": "web"}),
        ("WORKDIR /srv", {"WorkingDir": "/srv"}),
        ("STOPSIGNAL SIGINT", {"StopSignal": "SIGINT"}),
        ("HEALTHCHECK NONE", {"Healthcheck": {"Test": ["NONE"]}}),
        ("HEALTHCHECK CMD [ -f /ready ]", {"Healthcheck": {"Test": ["CMD-SHELL", "[ -f /ready ]"]}}),
        ("CMD [ -f /ready ] && serve", {"Cmd": ["/bin/sh", "-c", "[ -f /ready ] && serve"]}),
        ("healthcheck CMD curl $A || exit 1", {"Healthcheck": {"Test": ["CMD-SHELL", "curl $A || exit 1"]}}),
        (
            'HEALTHCHECK --interval=1m30s --retries=3 CMD ["curl", "-f", "x"]',
            {"Healthcheck": {"Test": ["CMD", "curl", "-f", "x"], "Interval": 90_000_000_000, "Retries": 3}},
        ),
    ],
)
def test_change_instructions_are_applied(change: str, expected: dict[str, Any]) -> None:
    base: Any = BASE["config"]
    assert made(PLAIN, change)["config"] == {**base, **expected}


def test_entrypoint_resets_cmd_unless_set_in_the_same_commit() -> None:
    changes = ('CMD ["-f"]', ' entrypoint ["httpd"]')
    for order in (changes, changes[::-1]):
        config = made(PLAIN, *order)["config"]
        assert (config["Entrypoint"], config["Cmd"]) == (["httpd"], ["-f"])
    assert made(ContainerSpec(args=("other",)), changes[1])["config"]["Cmd"] is None


def test_container_healthcheck_overrides_the_images() -> None:
    check = Healthcheck(test=("CMD", "true"), interval_s=2.0)
    assert made(ContainerSpec(healthcheck=check))["config"]["Healthcheck"] == {
        "Test": ["CMD", "true"],
        "Interval": 2_000_000_000,
    }


def test_healthcheck_options_update_the_existing_check() -> None:
    own = ContainerSpec(healthcheck=Healthcheck(test=("CMD", "true"), retries=3))
    assert made(own, "HEALTHCHECK --retries=5")["config"]["Healthcheck"] == {"Test": ["CMD", "true"], "Retries": 5}


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ("RUN make", "must start with one of CMD"),
        ("CMD", "the instruction has no arguments"),
        ('CMD ["a"', "not a JSON array"),
        ("ENV A", "A has no value"),
        ("LABEL a=b c", "c is not NAME=VALUE"),
        ("LABEL a=b $A", r": \$A is not NAME=VALUE"),
        ("ENV $NONE=1", "a name is empty"),
        ("EXPOSE many", "many is not a port"),
        ("HEALTHCHECK curl x", "expected NONE, or CMD"),
        ("HEALTHCHECK --often CMD true", "--often is not one of --interval"),
        ("ENV A='b", "No closing quotation"),
    ],
)
def test_invalid_changes_are_reported(change: str, said: str) -> None:
    with pytest.raises(SwarmError, match=said):
        made(PLAIN, change)
