"""Safe defaults, from what a user writes in a stack file, in flags or through Docker's API."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.create import create
from swarmpy.cli.service.flags import CREATE_FLAGS
from swarmpy.cli.service.spec_builder import build_spec
from swarmpy.compose.convert import convert
from swarmpy.compose.diff.diff import diff_specs
from swarmpy.compose.diff.equivalence import are_equivalent
from swarmpy.compose.files.tree import parse
from swarmpy.docker_json.extension_fields import mark_omitted_settings, without_defaults
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import service_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.model.states import enum_name
from swarmpy.model.storage.engines import DATABASE_LABEL, database_base
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import has_new_image_for_data

SAFE, ROLLS_BACK, DOCKER = (
    "rollback start-first start-first",
    "rollback stop-first stop-first",
    "pause stop-first stop-first",
)
PORT = "ports: ['80:80']"


def from_stack(keys):
    text = f"services: {{web: {{image: app, {keys}}}}}\nvolumes: {{data: {{}}}}"
    return convert(parse(text, "compose.yaml"), "shop", directory=Path(), environ={}).services[0].spec


def from_flags(flags):
    values = create.make_context("create", shlex.split(f"{flags} app")).params
    arguments = values.pop("arguments")
    return build_spec(FlagValues(values, CREATE_FLAGS), arguments, {}, suffix="1")


def from_docker(document, service=None):
    body = JsonObject(json.loads(json.dumps(document)))
    return mark_omitted_settings(parse_service_request(body), body, service)


def stored(spec, *, is_safe=True):
    return Service(id="s", spec=spec, has_safe_defaults=is_safe)


def with_image(spec, image, *env):
    labels = {DATABASE_LABEL: database_base(env)} if database_base(env) else {}
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, image=image)), labels=labels)


def policy(spec, *, is_safe=True):
    """Return the settings of an update that brings a new image."""
    service = replace(stored(spec, is_safe=is_safe), previous_spec=with_image(spec, "older"))
    values = service.update_policy.failure_action, service.update_policy.order, service.rollback_policy.order
    return " ".join(map(enum_name, values))


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (PORT, SAFE),
        ("x-swarmpy: {routes: ['shop.example:80']}", SAFE),
        (f"{PORT}, volumes: ['data:/d:ro'], tmpfs: /tmp", SAFE),
        ("command: scheduler", ROLLS_BACK),
        ("expose: [80]", ROLLS_BACK),
        ("ports: ['80:80', {target: 81, published: 81, mode: host}]", ROLLS_BACK),
        (f"{PORT}, volumes: ['data:/d']", DOCKER),
        (f"{PORT}, volumes: ['/anonymous']", DOCKER),
        (f"{PORT}, volumes: ['/srv:/srv']", DOCKER),
        (f"{PORT}, volumes: ['/var/run/docker.sock:/var/run/docker.sock']", DOCKER),
        (f"{PORT}, volumes: ['data:/d'], build: .", ROLLS_BACK),
        (f"{PORT}, deploy: {{update_config: {{order: stop-first}}}}", ROLLS_BACK),
        (f"{PORT}, deploy: {{update_config: {{failure_action: pause}}}}", "pause start-first start-first"),
        (
            f"{PORT}, deploy: {{update_config: {{delay: 1s}}, rollback_config: {{order: stop-first}}}}",
            "rollback start-first stop-first",
        ),
        ("deploy: {mode: replicated-job}", DOCKER),
    ],
)
def test_defaults_of_a_stack_service(keys, expected):
    assert policy(from_stack(keys)) == expected


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("-p 80:80", SAFE),
        ("-p 80:80 --update-order stop-first", ROLLS_BACK),
        ("-p 80:80 --update-order stop-first --update-failure-action pause", DOCKER),
        ("--update-failure-action continue", "continue stop-first stop-first"),
    ],
)
def test_defaults_of_a_service_from_flags(flags, expected):
    assert policy(from_flags(flags)) == expected


@pytest.mark.parametrize(
    ("keys", "old", "new", "is_new"),
    [
        ("", ["db:1"], ["db:1"], False),
        ("", ["db:1"], ["db:2"], True),
        ("", ["db:1@sha256:1"], ["db:1@sha256:2"], True),
        ("build: .", ["a", "PYTHON_VERSION=3.12"], ["b", "PYTHON_VERSION=3.13"], False),
        ("build: .", ["a", "PG_VERSION=16.4", "A=1"], ["b", "PG_VERSION=16.4", "A=2"], False),
        ("build: .", ["a", "PG_VERSION=16.4"], ["b", "PG_VERSION=17.0"], True),
        ("build: .", ["postgres:16"], ["b", "PG_VERSION=17.0"], True),
        ("build: .", ["a", "PG_VERSION=16.4"], ["b"], True),
    ],
)
def test_only_a_new_image_on_data_pauses(keys, old, new, is_new):
    def action(keys):
        before, after = with_image(from_stack(keys), *old), with_image(from_stack(keys), *new)
        assert has_new_image_for_data(before, after) is is_new
        return enum_name(replace(stored(after), previous_spec=before).update_policy.failure_action)

    assert action(f"volumes: ['data:/d'], {keys}") == ("pause" if is_new else "rollback")
    assert action(keys) == "rollback"
    assert (
        action(f"volumes: ['data:/d'], deploy: {{update_config: {{failure_action: rollback}}}}, {keys}") == "rollback"
    )


def test_older_specs_and_swarms_have_dockers_defaults():
    spec = from_stack(PORT)
    assert policy(replace(spec, omitted=None)) == policy(spec, is_safe=False) == DOCKER


def test_making_a_default_explicit_is_a_change():
    before, after = from_stack(PORT), from_stack(f"{PORT}, deploy: {{update_config: {{order: stop-first}}}}")
    assert not are_equivalent(before, after)
    assert [str(change) for change in diff_specs(before, after, {})] == [
        "deploy.update_config.order: (default) -> stop-first"
    ]


def test_an_unchanged_file_does_not_update_an_older_spec():
    spec = from_stack(PORT)
    assert are_equivalent(replace(spec, omitted=None), spec)
    assert not diff_specs(replace(spec, omitted=None), spec, {})


def test_docker_clients_get_defaults_for_the_fields_that_they_omit():
    document = {"TaskTemplate": {"ContainerSpec": {"Image": "app"}}, "EndpointSpec": {"Ports": [{"TargetPort": 80}]}}
    assert policy(from_docker(document)) == SAFE
    assert policy(from_docker(document | {"UpdateConfig": {"Order": "stop-first"}})) == ROLLS_BACK


@pytest.mark.parametrize("insert_defaults", [False, True])
@pytest.mark.parametrize("flags", ["", "--update-delay 1s", "--update-order stop-first"])
@pytest.mark.parametrize(("is_older", "is_safe"), [(False, True), (True, True), (False, False)])
@pytest.mark.parametrize("port", ["", "-p 80:80"])
def test_a_docker_client_that_echoes_a_spec_changes_no_policy(insert_defaults, flags, is_older, is_safe, port):
    spec = from_flags(f"{port} {flags}")
    service = stored(replace(spec, omitted=None) if is_older else spec, is_safe=is_safe)
    shown = service_document(service)["Spec"]
    written = from_docker(shown if insert_defaults else without_defaults(shown, service.spec), service)
    assert (written.update, written.rollback, written.omitted) == (spec.update, spec.rollback, service.spec.omitted)
    with_volume = replace(written, task=from_flags("--mount type=volume,source=data,target=/d").task)
    assert policy(with_volume) == DOCKER


def test_a_docker_client_can_publish_a_port_and_keep_stop_first():
    service = stored(from_flags(""))
    shown = service_document(service)["Spec"] | {"EndpointSpec": {"Ports": [{"TargetPort": 80}]}}
    assert policy(from_docker(shown, service)) == ROLLS_BACK


def test_a_docker_client_can_choose_start_first_under_dockers_defaults():
    service = stored(from_flags("-p 80:80"), is_safe=False)
    shown = service_document(service)["Spec"]
    shown["UpdateConfig"]["Order"] = "start-first"
    assert policy(from_docker(shown, service), is_safe=False) == "pause start-first stop-first"
