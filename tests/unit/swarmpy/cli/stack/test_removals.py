"""Misplaced `x-swarmpy` keys, and what a deploy says about the routes, ports and backups that it removes."""

import pytest

from swarmpy.compose.files.misplaced_keys import find_misplaced_keys
from swarmpy.compose.files.tree import parse

ROUTED = """\
services:
  web:
    image: web
    deploy:
      replicas: 1
    x-swarmpy: {routes: ["a.example:80,tls=off,allow=10.0.0.0/8"]}
"""
INDENTED = ROUTED.replace("    x-swarmpy", "      x-swarmpy")
BACKED_UP = """\
services:
  db: {image: db, volumes: ["data:/data"], x-swarmpy: {backup: {schedule: "@daily"}}}
volumes: {data: }
"""


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("services: {web: {deploy: {x-swarmpy: {a: 1}}}}", "services.web.deploy.x-swarmpy"),
        ("services: {web: {build: {x-swarmpy: {a: 1}}}}", "services.web.build.x-swarmpy"),
        ("services: {web: {ports: [{x-swarmpy: {a: 1}}]}}", "services.web.ports[0].x-swarmpy"),
        ("services: {web: {x-other: {x-swarmpy: {a: 1}}}}", "services.web.x-other.x-swarmpy"),
        ("services: {web: {x-swarmpy: {x-swarmpy: {a: 1}}}}", "services.web.x-swarmpy.x-swarmpy"),
        ("services: {web: {deploy: {x-swarmpy: &shared {a: 1}}}}", "services.web.deploy.x-swarmpy"),
        ("x-base: &base {a: 1}\nservices: {web: {x-swarmpy-base: *base}}", "services.web.x-swarmpy-base"),
        ("x-base: &base {x-swarmpy: {a: 1}}\nservices: {web: {deploy: *base}}", "services.web.deploy.x-swarmpy"),
        ("volumes: {data: {x-swarmpy: {a: 1}}}", "volumes.data.x-swarmpy"),
        ("x-swarmy: {runtime: process}", "x-swarmy"),
        *(
            (f"services: {{web: {{{name}: {{a: 1}}}}}}", f"services.web.{name}")
            for name in ("x-swarmy", "x-swarm", "x-sawrmpy", "x-SwarmPy", "x-swarm-py", "x-swarmpy.routes")
        ),
    ],
)
def test_a_misplaced_or_misspelled_key_is_found(text, path):
    assert [warning.path for warning in find_misplaced_keys(parse(text, "compose.yaml"))] == [path]


@pytest.mark.parametrize(
    ("text", "fix"),
    [
        ("services: {web: {x-routes: ['a.example:80']}}", "write it as `routes` in the service's x-swarmpy"),
        ("services: {web: {x-route: 'a.example:80'}}", "write it as `routes` in the service's x-swarmpy"),
        ("services: {web: {deploy: {x-Backups: {}}}}", "write it as `backup` in the service's x-swarmpy"),
        ("services: {web: {x-swarmpy: {x-routes: []}}}", "write it as `routes` in the service's x-swarmpy"),
        ("services: {web: {x-at-most-one: true}}", "write it as `at_most_one` in the service's x-swarmpy"),
        ("x-all: &all []\nservices: {web: {x-routes: *all}}", "write it as `routes` in the service's x-swarmpy"),
        ("x-routes: ['a.example:80']", "write it as `routes` in a service's x-swarmpy"),
        ("services: {web: {x-pre-deploy: {command: migrate}}}", "spell it x-pre_deploy"),
        ("services: {web: {ports: [{target: 80, x-proxy_protocol: v2}]}}", "spell it x-proxy-protocol"),
        ("secrets: {key: {x-command: pass, x-command_directory: a}}", "spell it x-command-directory"),
    ],
)
def test_a_near_miss_of_another_extension_key_gets_its_spelling(text, fix):
    assert [warning.message for warning in find_misplaced_keys(parse(text, "compose.yaml"))] == [f"is ignored: {fix}"]


@pytest.mark.parametrize(
    "text",
    [
        ROUTED,
        "x-routes: &routes ['a.example:80']\nservices: {web: {x-swarmpy: {routes: *routes}}}",
        "x-schedule: &nightly '@daily'\nservices: {web: {x-backup: &backup {schedule: *nightly}}}",
        "services: {web: {x-pre_deploy: {}, x-post_deploy: {}, x-ports: [], x-notes: a, x-aws-autoscaling: {}}}",
        "services: {web: {labels: {x-backup: daily}, networks: {x-routes: {}}, x-other: {x-update: {}}}}",
        "services: {x-backup: {ports: [{x-proxy-protocol: v2}]}}\nvolumes: {x-backup: {x-backup: true}}",
        "x-swarmpy: {runtime: process}",
        "x-swarmpy-base: &base\n  a: 1\nservices: {web: {x-swarmpy: *base}}",
        "x-swarmpy-templates:\n  one: &one {a: 1}",
        "x-swarm: &base {a: 1}",
        "x-base: &base {x-swarmpy: {a: 1}}\nservices: {web: {<<: *base}}",
        "services: {web: {x-swarmpy-base: &base {a: 1}, x-swarm-deploy: {a: 1}, x-casaos: {a: 1}}}",
        "services: {x-swarm: {labels: {x-swarmpy: text}}}",
    ],
)
def test_templates_and_the_keys_of_other_tools_are_left_alone(text):
    assert not list(find_misplaced_keys(parse(text, "compose.yaml")))


async def test_a_misplaced_key_is_a_warning_while_nothing_is_removed(project):
    project.write(INDENTED.replace("routes", "route"))
    warning = "Warning: compose.yaml:6: services.web.deploy.x-swarmpy is ignored: put it directly below the service"
    assert warning in (await project.run("stack config")).err
    await project.deploy("--strict shop", status=1)
    assert warning in (await project.deploy()).err


@pytest.mark.parametrize("command", ["deploy -d", "plan"])
async def test_a_misplaced_key_cannot_remove_a_route(project, command):
    project.write(ROUTED)
    await project.deploy()
    project.write(INDENTED.replace("routes", "route"))
    revision = project.api.store.revision
    error = (await project.run(f"stack {command} --resolve-image never shop", status=1)).err.partition("Error:")[2]
    assert "compose.yaml:6" in error and "would remove route a.example of shop_web" in error
    assert project.api.store.revision == revision


async def test_routes_outside_the_extension_are_a_warning_and_cannot_remove_a_route(project):
    stray = "services: {web: {image: web, x-routes: ['a.example:80']}}"
    project.write(stray)
    assert "compose.yaml:1: services.web.x-routes is ignored: write it as `routes`" in (await project.deploy()).err
    project.write(ROUTED)
    await project.deploy()
    project.write(stray)
    assert "would remove route a.example of shop_web" in (await project.deploy(status=1)).err


async def test_a_misspelled_key_in_a_second_file_cannot_remove_a_restriction(project):
    project.write(ROUTED.replace(",allow=10.0.0.0/8", ""))
    project.write(ROUTED, "prod.yaml")
    await project.deploy("-c compose.yaml -c prod.yaml shop")
    project.write(ROUTED.replace("x-swarmpy: {routes", "x-swarmy: {route"), "prod.yaml")
    error = (await project.deploy("-c compose.yaml -c prod.yaml shop", status=1)).err
    assert "prod.yaml:6" in error and "would remove `allow` from route a.example" in error


async def test_a_misspelled_key_keeps_the_backups_or_is_refused(project):
    project.write(BACKED_UP)
    await project.deploy()
    project.write(BACKED_UP.replace("x-swarmpy: {backup", "x-swarmy: {bakup"))
    assert "keeps its backups" in (await project.deploy()).err
    project.write("services: {web: {image: web, x-swarmy: {}}}")
    assert "would remove the backup schedule of shop_db" in (await project.deploy("--prune shop", status=1)).err
    assert project.specs["shop_db"].backup is not None


@pytest.mark.parametrize(
    ("before", "after", "flags", "removed"),
    [
        (ROUTED, "services: {web: {image: web}}", "", "route a.example of shop_web"),
        (ROUTED, ROUTED.replace("10.0.0.0/8", "any"), "-q", "`allow` from route a.example of shop_web"),
        (ROUTED, "services: {api: {image: api}}", "--prune", "route a.example of shop_web"),
        (ROUTED, "services: {api: {image: api}}", "", None),
        (ROUTED, ROUTED.replace("  web:", "  api:"), "--prune", None),
        (BACKED_UP, BACKED_UP.replace("  db:", "  postgres:"), "--prune", None),
        (BACKED_UP, BACKED_UP.replace('"@daily"', "none"), "", "the backup schedule of shop_db"),
        (
            "services: {web: {image: a, ports: ['8080:80', '8081:81']}}",
            "services: {web: {image: a, ports: ['8081:80'], deploy: {x-swarmpy: {}}}}",
            "",
            "port 8080/tcp of shop_web",
        ),
    ],
)
async def test_a_deploy_and_its_plan_name_what_is_removed(project, before, after, flags, removed):
    project.write(before)
    await project.deploy()
    project.write(after)
    plan = await project.run(f"stack plan --resolve-image never {flags.replace('-q', '')} shop", status=2)
    for output in (plan.err, (await project.deploy(f"{flags} shop")).err):
        lines = [line for line in output.splitlines() if "this deploy removes" in line]
        assert lines == ([f"Warning: this deploy removes {removed}"] if removed else [])


async def test_a_deploy_and_its_plan_name_a_service_that_loses_all_replicas(project):
    project.write(ROUTED)
    await project.deploy()
    project.write(ROUTED.replace("replicas: 1", "replicas: 0"))
    warning = "Warning: this deploy stops shop_web, since the file asks for 0 replicas"
    assert warning in (await project.run("stack plan --resolve-image never shop", status=2)).err
    assert warning in (await project.deploy()).err
    assert "Warning" not in (await project.deploy()).err


@pytest.mark.parametrize("indent", ["", "  "])
async def test_a_key_that_is_not_indented_enough_is_sent_below_its_service(project, indent):
    project.write(ROUTED.replace("    x-swarmpy", f"{indent}x-swarmpy"))
    error = (await project.deploy(status=1)).err
    assert "routes is not a key of a Compose file; indent x-swarmpy further, to the level of a service's image" in error
