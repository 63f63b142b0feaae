"""The forms that edit a service, and the one that creates tokens."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.client import SwarmError
from swarmpy.client.service_results import SpecCheck
from swarmpy.dashboard.service_forms import (
    SETTINGS,
    apply_flags,
    environment_flags,
    environment_text,
    settings_flags,
    shown_digests,
)
from swarmpy.errors import Problem
from swarmpy.model.access.users import Grant, Role, Token
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Placement, Resources, ServiceSpec, TaskSpec
from swarmpy.model.workload.service import Service
from tests.unit.swarmpy.dashboard.fakes import FakeClient, dashboard, post, returning, reviewed


def with_env(*env):
    task = TaskSpec(container=ContainerSpec("app:1", args=("sh", "-c", "a\nb"), env=env))
    return ServiceSpec(name="shop_web", labels={STACK_LABEL: "shop"}, task=task)


@given(st.text(st.characters(codec="utf-8") | st.sampled_from("'\"\\$#{} n\n\r")))
def test_any_value_survives_the_editor(value):
    spec = with_env(f"A={value}", "UNSET")
    form = {"variables": environment_text(spec.task.container.env).replace("\n", "\r\n")}
    assert list(environment_flags(spec, form)) == []
    assert list(environment_flags(with_env("UNSET"), form)) == [("env-add", f"A={value}")]


def test_env_file_can_be_pasted():
    text = "A=old\n\n# the database\nexport USER = 'a$b #1' # who\nURL=db://${USER}@db\nKEY=\"one\ntwo\"\nA=new\n"
    flags = environment_flags(with_env("A=old"), {"variables": text.replace("\n", "\r\n")})
    assert [value for _, value in flags] == ["A=new", "USER=a$b #1", "URL=db://a$b #1@db", "KEY=one\ntwo"]


def test_unusual_names_survive_the_editor():
    spec = with_env("#A=1", "B:C=2", "D/E=$F")
    assert list(environment_flags(spec, {"variables": environment_text(spec.task.container.env)})) == []


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("A=1\nB", 'line 2: the line has no "="'),
        ("=1", "line 1: write NAME=value"),
        ('A=1\n\nB="open', "line 3: write NAME=value, with the value either fully quoted"),
        ("A=pa$word", "no earlier line sets word: put single quotes"),
    ],
)
def test_bad_variables_are_explained(text, message):
    with pytest.raises(SwarmError, match=message):
        list(environment_flags(with_env(), {"variables": text}))


def test_only_edited_settings_change():
    spec = with_env()
    limits = Resources(nano_cpus=123_456_789, memory_bytes=2**29 + 1)
    spec = replace(spec, task=replace(spec.task, limits=limits, placement=Placement(("node.role == worker",))))
    form = {one.flag: one.read(spec).replace("\n", "") for group in SETTINGS.values() for one in group}
    assert list(settings_flags(spec, form | {"constraints": "node.role == worker\r\n"})) == []

    edits = {"limit-cpu": "", "reserve-memory": "1g", "constraints": "node.labels.zone==a"}
    task = replace(
        spec.task,
        limits=replace(limits, nano_cpus=0),
        reservations=Resources(memory_bytes=2**30),
        placement=Placement(("node.labels.zone==a",)),
    )
    assert apply_flags(spec, settings_flags(spec, form | edits)) == replace(spec, task=task)


def test_only_the_users_edits_are_applied_to_a_service_that_has_changed():
    opened, current = with_env("A=1", "B=1", "C=1", "D=1"), with_env("A=1", "B=2", "D=1", "E=1")
    form = {"shown": shown_digests(opened), "variables": "A=mine\nB=1\nC=1"}
    assert apply_flags(current, environment_flags(current, form)) == with_env("A=mine", "B=2", "E=1")

    task = replace(opened.task, limits=Resources(nano_cpus=10**9), placement=Placement(("node.role==worker",)))
    form = {"shown": shown_digests(opened), "limit-cpu": "", "limit-memory": "1g", "constraints": "node.labels.a==b"}
    flags = settings_flags(replace(opened, task=task), form)
    assert list(flags) == [("limit-memory", "1g"), ("constraint-add", "node.labels.a==b")]


def editable_client(check=None):
    service, written = Service("s1", with_env("A=hunter2", "B=2"), spec_revision=4), []
    client = FakeClient(service)

    async def update(before, spec):
        written.append(spec.task.container.env)
        return SimpleNamespace(warnings=())

    client.services.get, client.services.update = returning(SimpleNamespace(service=service)), update
    client.services.check, client.alerts = returning(check or SpecCheck()), SimpleNamespace(add=update)
    return client, written


async def test_only_the_previewed_change_is_applied():
    client, written = editable_client()
    form = {"revision": "4", "variables": "A=<b>\nC=3"}
    async with dashboard(client) as (http, origin, _):
        preview = (await post(http, origin, "edit-environment/s1", form))["panel"]
        assert "<del>hunter2</del>" in preview and "<ins>&lt;b&gt;</ins>" in preview
        assert "The next deploy of the stack shop undoes this" in preview
        form |= reviewed(preview)

        assert "panel" in await post(http, origin, "edit-environment/s1", form | {"variables": "A=other"})
        assert written == []
        assert (await post(http, origin, "edit-environment/s1", form))["message"] == "Updating shop_web"
    assert written == [("A=<b>", "C=3")]


@pytest.mark.parametrize(
    ("action", "form", "message"),
    [
        ("edit-settings", {"limit-memory": "lots"}, "invalid amount of memory"),
        ("edit-settings", {"update-order": "random"}, "random"),
        ("edit-settings", {"env-file": "ignored"}, "nothing has changed"),
        ("edit-settings", {"limit-cpu": "9"}, "not allowed: too much"),
        ("edit-environment", {}, "without its environment variables field"),
        ("edit-environment", {"variables": "A=" + "x" * 2**19}, "larger than 512 KiB"),
        ("create-token", {"ttl": "soon"}, "invalid duration"),
        ("create-token", {"ttl": "1d"}, "choose either a user"),
        ("add-receiver", {"type": "json", "headers": "no colon"}, "write each header as NAME: VALUE"),
        ("mute", {"kind": "stack", "for": "2"}, "did you mean 2s?"),
        ("create-user", {"role": "king"}, "the role must be one of"),
    ],
    ids=lambda value: str(value)[:30],
)
async def test_bad_form_changes_nothing(action, form, message):
    client, written = editable_client(SpecCheck((Problem("task.limits", "too much"),)))
    async with dashboard(client) as (http, origin, _):
        assert message in (await post(http, origin, f"{action}/s1", {"revision": "4"} | form))["error"]
    assert written == []


async def test_scaling_asks_first_if_it_has_warnings():
    (client, _), scaled = editable_client(SpecCheck(notes=("two tasks would write one volume",))), []

    async def scale(ref, replicas):
        scaled.append(replicas)
        return SimpleNamespace(service=client.rows[0], warnings=())

    client.services.scale = scale
    form = {"replicas": "2"}
    async with dashboard(client) as (http, origin, _):
        panel = (await post(http, origin, "scale/s1", form))["panel"]
        assert "two tasks would write one volume" in panel
        assert "panel" in await post(http, origin, "scale/s1", form | {"reviewed": "other warnings"})
        assert scaled == []
        await post(http, origin, "scale/s1", form | reviewed(panel))
    assert scaled == [2]


async def test_environment_values_are_sent_only_over_the_websocket():
    path = "/services/s1?tab=environment&values=shown"
    async with dashboard(editable_client()[0]) as (http, origin, _):
        async with http.get(path) as response:
            assert "hunter2" not in await response.text()
        async with http.ws_connect("/live", origin=origin) as socket:
            await socket.send_str(path)
            assert "<dd>hunter2</dd>" in (await socket.receive_json())["html"]


async def test_token_of_a_deployer_may_use_managers_if_there_are_no_workers():
    client, requests = FakeClient(), []

    async def create(name, **options):
        requests.append(options)
        return SimpleNamespace(token=Token("t1", name), text="the-secret")

    client.tokens, client.nodes.list = SimpleNamespace(create=create), returning([])
    client.cluster.get = returning(SimpleNamespace(cluster=Cluster("c1")))
    async with dashboard(client) as (http, origin, _):
        form = {"name": "ci", "ttl": "1d", "role": "deployer", "stack": "blog, shop"}
        warning = (await post(http, origin, "create-token/new", form))["panel"]
        assert "has no workers" in warning and requests == []
        panel = (await post(http, origin, "create-token/new", form | reviewed(warning)))["panel"]
    assert requests == [{"user": "", "grants": [Grant(Role.DEPLOYER, ("blog", "shop"), ("managers",))], "ttl_s": 86400}]
    assert "the-secret" in panel and "the user port is off" in panel
