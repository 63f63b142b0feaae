"""Autoscaling settings: their syntax and validation, and requests for a replica count."""

import shlex

import click
import pytest
from msgspec.structs import replace

from swarmpy.cli.flags.field_mapping import flag_for_field
from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.create import create
from swarmpy.cli.service.flags import CREATE_FLAGS
from swarmpy.cli.service.spec_builder import build_spec
from swarmpy.engine_api.service_updates import keep_autoscaled_replicas, with_replicas_in_force
from swarmpy.model.spec.autoscaling import AutoscalingPolicy, ScalingDecision
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.service import Service

SCALED = "--scale-on requests=50 --replicas-max 9 -p 80:80/http"


def spec_from(line):
    values = create.make_context("create", [*shlex.split(line), "--name", "web", "shop"]).params
    return build_spec(FlagValues(values, CREATE_FLAGS), values.pop("arguments"), {}, suffix="1")


@pytest.mark.parametrize(
    ("line", "flag", "text"),
    [
        (f"{SCALED} --replicas-min 10", "replicas-min", "10 is above the maximum of 9"),
        (f"{SCALED} --mode global", "scale-on", "a global service has no replica count"),
        (f"{SCALED} --mode replicated-job", "scale-on", "a replicated-job service has no replica count"),
        ("--scale-on requests=5 -p 80:80/http", "replicas-max", "is missing"),
        ("--replicas-max 3", "scale-on", "give a target"),
        ("--scale-down-after 1m", "scale-on", "give a target"),
        ("--scale-on cpu=70% --replicas-max 3", "scale-on", "reservation or limit"),
        ("--scale-on cpu=100% --replicas-max 3 --limit-cpu 1", "scale-on", "keeps tasks from exceeding"),
        ("--scale-on requests=5 --replicas-max 3 -p 80:80", "scale-on", "requests are counted only"),
        ("--scale-on connections=5 --replicas-max 3", "scale-on", "clients are seen only"),
        ("--idle-after 1m", "idle-after", "clients are seen only"),
        ("--idle-after 1s -p 80:80", "idle-after", "10s or more"),
        ("--idle-after 1m -p 80:80 -p published=81,target=81,mode=host", "idle-after", "host mode"),
    ],
)
def test_invalid_policy_names_its_flag(line, flag, text):
    (problem,) = validate_service(spec_from(line))
    assert flag_for_field(problem.path, [one.name for one in CREATE_FLAGS]) == flag
    assert text in problem.message


@pytest.mark.parametrize("target", [float("nan"), float("inf"), -1.0, 1e-300])
def test_target_that_cannot_be_divided_by_is_refused(target):
    spec = replace(spec_from(SCALED), autoscaling=AutoscalingPolicy(max_replicas=2, requests_per_s=target))
    assert [problem.path for problem in validate_service(spec)] == ["autoscaling.requests_per_s"]


@pytest.mark.parametrize(
    "line",
    [
        *(f"--scale-on {target}" for target in ("memory=70%", "cpu=70", "cpu", "requests=0", "connections=1.5", "''")),
        "--replicas-min 0",
        "--idle-after 0s",
    ],
)
def test_invalid_syntax(line):
    with pytest.raises(click.UsageError, match=line.split()[0]):
        spec_from(line)


@pytest.mark.parametrize(
    ("in_force", "requested", "read_version", "stored", "warns"),
    [
        (5, 5, 7, 2, False),  # `docker service update`
        (5, 3, 7, 2, True),  # `docker service scale`, or `docker stack deploy`
        (5, 0, 7, 0, False),  # stop the service
        (0, 0, 7, 2, False),  # an update of an idle service does not stop it
        (1, 0, 6, 2, False),  # nor does one of a service that woke after it was read
    ],
)
def test_replicas_from_dockers_clients(in_force, requested, read_version, stored, warns):
    spec = spec_from(f"{SCALED} --idle-after 1m --replicas 2")
    service = Service(id="web", spec=spec, version=7, autoscaled=ScalingDecision(replicas=in_force))
    assert with_replicas_in_force(service).spec.mode.replicas == in_force
    request = replace(spec, mode=replace(spec.mode, replicas=requested))
    result, warnings = keep_autoscaled_replicas(service, request, read_version)
    assert (result.mode.replicas, bool(warnings)) == (stored, warns)
