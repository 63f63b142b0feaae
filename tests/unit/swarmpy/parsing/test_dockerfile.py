"""Dockerfile analysis: base images, secret mounts and SSH mounts."""

from __future__ import annotations

import pytest

from swarmpy.parsing.dockerfile import context_paths, image_uses, mount_ids, platform_arguments, with_explicit_bases
from swarmpy.registry.platforms import Platform


def base_images(dockerfile, arguments, contexts=()):
    return tuple(dict.fromkeys(use.name for use in image_uses(dockerfile, arguments, contexts) if use.is_resolved))


@pytest.mark.parametrize(
    ("lines", "names"),
    [
        ("FROM nginx", ["nginx"]),
        ("# FROM x\nfrom --platform=linux/amd64 nginx:1 as web\nFROM web\nCOPY --from=web /a /a", ["nginx:1"]),
        ("ARG V=1\nFROM a:$V\nFROM b:${V}\nFROM c:${W:-2}", ["a:3", "b:3", "c:2"]),
        ("FROM go AS build\nFROM scratch\nCOPY --from=build /x /\nCOPY --from=0 /z /", ["go"]),
        ("FROM scratch\nCOPY --chmod=644 --from=tools:1 /y /", ["tools:1"]),
        ("FROM $NOT_GIVEN\nRUN echo FROM x", []),
        ("FROM build AS build", ["build"]),
        ("FROM go AS Build\nFROM scratch\nCOPY --from=build /x /\n", ["go"]),
        ("FROM box\nRUN --mount=from=a --mount=type=cache \\\n  --mount=type=bind,from=b ls", ["box", "a", "b"]),
        ("FROM box\nRUN psql -c 'SELECT * \\\n# said between\n\nFROM users'\nCOPY a \\\nb /", ["box"]),
        ("FROM box\nRUN <<EOF cat <<-'MORE'\nFROM a\nEOF\nFROM b\n\tMORE\nFROM last", ["box", "last"]),
        ("# escape=`\nFROM box\nRUN dir c:\\\nFROM last\nRUN a `\nFROM b", ["box", "last"]),
        ("ARG A=1 B='2'\nARG IMAGE=a:$A.${B}\nFROM $IMAGE\nARG A=3\nFROM b:$A", ["a:1.2", "b:1"]),
        ("ARG SUFFIX=\nFROM a$SUFFIX\nFROM b${SUFFIX:-:2}\nFROM c${SUFFIX:-}", ["a", "b:2", "c"]),
    ],
)  # fmt: skip
def test_external_base_images_are_found(lines: str, names: list[str]) -> None:
    assert list(base_images(lines, {"V": "3"})) == names


def test_named_build_context_is_not_an_image() -> None:
    lines = "FROM box\nCOPY --from=more x /\nCOPY --from=other y /\n"
    assert base_images(lines, {}, ["more"]) == ("box", "other")


def test_secret_mounts_are_identified_by_id_or_target() -> None:
    lines = (
        "RUN --mount=type=secret,id=key,target=/k --mount=type=cache,target=/c make\n"
        "RUN --mount=target=/run/token,type=secret cat /run/token\nRUN --mount=type=secret,id=key make\n"
    )
    assert mount_ids(lines, "secret") == ("key", "token")


def test_ssh_mounts_are_identified_by_id() -> None:
    lines = (
        "# RUN --mount=type=ssh,id=no x\nRUN --mount=type=ssh a\nRUN --mount=type=ssh,id=work \\\n --mount=type=cache b"
    )
    assert mount_ids(lines, "ssh") == ("default", "work")


CROSS = platform_arguments(Platform("linux", "amd64"), Platform("linux", "arm", "v7"))
STAGES = """
FROM a AS for-amd64
FROM b:$TARGETVARIANT AS for-arm
FROM tools AS tools
FROM for-${TARGETARCH}
COPY --from=2 /x /
"""


@pytest.mark.parametrize(
    ("target", "names"), [("", ["b:v7", "tools"]), ("For-amd64", ["a"]), (None, ["a", "b:v7", "tools"])]
)
def test_only_the_stages_of_the_target_need_their_images(target: str | None, names: list[str]) -> None:
    assert [use.name for use in image_uses(STAGES, CROSS, target=target)] == names


def test_all_stages_count_if_a_reference_is_unknown() -> None:
    assert [use.name for use in image_uses("FROM a AS one\nFROM $WHICH", CROSS, target="")] == ["a", "$WHICH"]


def test_platforms_are_made_explicit_without_moving_lines() -> None:
    lines = "FROM --platform=$BUILDPLATFORM \\\n go AS b\nRUN make\nFROM b AS c\nFROM box:$TARGETARCH\n"
    assert with_explicit_bases(lines, CROSS, {image_uses(lines, CROSS)[0]: "alias"}).splitlines() == [
        "FROM --platform=linux/amd64 alias AS b",
        "",
        "RUN make",
        "FROM --platform=linux/amd64 b AS c",
        "FROM --platform=linux/arm/v7 box:arm",
    ]


def test_a_dockerfile_without_platforms_is_not_rewritten() -> None:
    lines = "ARG V=1\nFROM box:$V\nARG TARGETARCH\n"
    assert with_explicit_bases(lines, CROSS, {}) == lines


@pytest.mark.parametrize(
    ("steps", "paths"),
    [
        ("RUN make", ()),
        ("COPY --chown=1:1 package*.json ./src/ /app/\nadd /a/../b \\\n  ../c /", ("package*.json", "src", "b", "c")),
        ("COPY --from=build /out /\nRUN --mount=type=cache,target=/c --mount=from=build,target=/b make", ()),
        ("RUN --mount=type=bind,source=go.mod,target=/m --mount=src=go.sum,dst=/s go", ("go.mod", "go.sum")),
        ("COPY a /\nCOPY . /", None),
        ("COPY a/.. /", None),
        ("RUN --mount=target=/src make", None),
        ('RUN --mount=type="bind",target=/src make', None),
        ("COPY $SOURCE/.. a /", None),
        ('COPY ["a b", "/"]', None),
        ("COPY --from=$STAGE . /", None),
        ("COPY übung /", None),
        ("ONBUILD COPY . /", None),
        ('RUN echo "no <<here document"\nCOPY a /', None),
    ],
)
def test_context_paths(steps: str, paths: tuple[str, ...] | None) -> None:
    assert context_paths(f"FROM box\n{steps}\n") == paths
