"""Compose's `build` sections."""

from __future__ import annotations

import io

import pytest

from swarmpy.compose.builds import BuildSecret, in_build_order
from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.errors import SwarmError
from swarmpy.registry.platforms import Platform


@pytest.fixture
def read(tmp_path):
    """Return a function that converts the text of c.yaml, followed by the files named in `overrides`."""
    for directory in (".", "app", "lib", "lib/app"):
        (tmp_path / directory).mkdir(exist_ok=True)
        (tmp_path / directory / "Dockerfile").touch()

    def converted(text, *overrides, build=True, **environ):
        (tmp_path / "c.yaml").write_text(text)
        loaded = load([str(tmp_path / name) for name in ("c.yaml", *overrides)], environ, stdin=io.StringIO)
        return convert(loaded.document, "s", directory=loaded.directory, environ=loaded.variables, build=build)

    return converted


def test_services_share_an_equal_build_or_its_image_name(read):
    stack = read("""
services:
  Web: {build: app, image: shop}
  jobs: {build: {context: ./app/, tags: ["shop:2"]}}
  cron: {image: "shop:latest"}
  debug: {build: {context: app, target: debug}}
  db: {image: postgres}
""")
    assert [image.services for image in stack.images] == [("Web", "jobs", "cron"), ("debug",)]
    assert stack.images[0].build.tags == ("shop:latest", "shop:2")
    assert stack.images[0].name.startswith("web-")


def test_paths_are_relative_to_the_file_that_has_them(read, tmp_path):
    (tmp_path / "lib/base.yaml").write_text("services: {base: {build: {context: app, additional_contexts: [up=..]}}}")
    (tmp_path / "lib/part.yaml").write_text("services: {included: {build: {target: a}}}")
    (tmp_path / "lib/more.yaml").write_text("services: {merged: {build: {args: [B=2], additional_contexts: {l: lib}}}}")
    text = """
include: [lib/part.yaml]
services:
  extended: {extends: {file: lib/base.yaml, service: base}}
  merged: {build: {context: app, args: {A: 1, B: 1}, additional_contexts: ["i=docker-image://x"]}}
  remote: {build: "https://git.test/app.git#main"}
"""
    builds = {image.name: image.build for image in read(text, "lib/more.yaml").images}
    assert {name: build.context.removeprefix(str(tmp_path)) for name, build in builds.items()} == {
        "included": "/lib",
        "extended": "/lib/app",
        "merged": "/app",
        "remote": "https://git.test/app.git#main",
    }
    assert builds["extended"].additional_contexts == {"up": str(tmp_path)}
    assert builds["merged"].additional_contexts == {"i": "docker-image://x", "l": f"{tmp_path}/lib"}
    assert builds["merged"].args == {"A": "1", "B": "2"}


def test_arguments_without_a_value_come_from_the_environment(read):
    (image,) = read("services: {a: {platform: linux/arm64, build: {args: [SET, UNSET, EMPTY=]}}}", SET="1").images
    assert image.build.args == {"SET": "1", "EMPTY": ""}
    assert image.build.platforms == (Platform("linux", "arm64"),)


SECRETS = """
services: {a: {build: {secrets: [both, {source: token, target: npm}]}, secrets: [both]}}
secrets: {both: {content: x}, token: {environment: TOKEN}, spare: {content: y}}
"""


def test_a_secret_that_only_builds_use_is_not_deployed(read):
    stack = read(SECRETS, TOKEN="t")
    assert stack.images[0].build.secrets == (BuildSecret("both", text="x"), BuildSecret("npm", text="t"))
    assert [secret.name for secret in stack.data] == ["s_both", "s_spare"]
    assert [secret.name for secret in read(SECRETS, build=False).data] == ["s_both", "s_spare"]


def test_a_base_is_built_before_the_builds_that_use_it(read):
    stack = read("services: {a: {build: {additional_contexts: {base: 'service:b'}}}, b: {build: app}}")
    assert [image.name for image in in_build_order(stack.images)] == ["b", "a"]


def test_a_build_whose_dockerfile_names_the_image_of_another_comes_after_it(read, tmp_path):
    (tmp_path / "app/Dockerfile").write_text("ARG BASE\nFROM $BASE\nCOPY --from=docker.io/acme/tools:1 /a /a\n")
    stack = read("""
services:
  app: {build: {context: app, args: [BASE=base]}}
  base: {image: base, build: {dockerfile_inline: FROM base}}
  tools: {image: "acme/tools:1", build: {dockerfile_inline: FROM base AS tools}}
""")
    assert [image.name for image in in_build_order(stack.images)] == ["base", "tools", "app"]


def test_a_build_without_an_image_has_the_name_that_compose_gives_it(read):
    stack = read("services: {web: {build: app}, a: {image: s-web}, b: {image: 's_web:latest'}, c: {image: 's-web:2'}}")
    assert [image.services for image in stack.images] == [("web", "a", "b")]


@pytest.mark.parametrize("name", ["dockerfile", "Containerfile"])
def test_the_default_dockerfile_has_other_names(read, tmp_path, name):
    (tmp_path / "app/Dockerfile").rename(tmp_path / "app" / name)
    assert read("services: {web: {build: app}}").images[0].build.dockerfile == name


@pytest.mark.parametrize(
    ("build", "message"),
    [
        ("nowhere", "nowhere is not a directory"),
        ("[app]", "must be a mapping"),
        ("{dockerfile: Other}", "Other does not exist"),
        ("{dockerfile: Dockerfile, dockerfile_inline: FROM x}", "has both"),
        ("{contxt: app}", "did you mean context?"),
        ("{platforms: [a/b/c/d]}", "invalid platform"),
        ("{secrets: [nothing]}", "is not declared"),
        ("{secrets: [outside]}", "is external"),
        ("{additional_contexts: {x: nowhere}}", "not a directory"),
        ("{additional_contexts: {x: 'service:b'}}", "no enabled service b"),
        ("{additional_contexts: {x: 'service:a'}}", "need each other: a -> a"),
    ],
)
def test_a_bad_build_fails_only_a_deploy_that_builds(read, build, message):
    text = f"services: {{a: {{image: x, build: {build}}}}}\nsecrets: {{outside: {{external: true}}}}"
    with pytest.raises(SwarmError, match=r"c\.yaml:1: services\.a\.build") as caught:
        read(text)
    assert message in caught.value.message
    assert read(text, build=False).services[0].spec.task.container.image == "x:latest"
