"""BuildKit builds, from the client's connections to the buildah command."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import aiohttp
import grpc.aio
import pytest
import pytest_asyncio
from aiohttp import web

from scripts.cluster.polling import until
from swarmpy.client import Client
from swarmpy.engine_api.call import EngineState
from swarmpy.engine_api.server import make_app, make_runner
from swarmpy.errors import precondition
from swarmpy.image_build.buildah import Buildah, OutputCallback
from swarmpy.image_build.buildkit.build import Builder
from swarmpy.image_build.buildkit.control import BuildKit
from swarmpy.image_build.buildkit.session import SessionRegistry
from tests.support import buildkit_client
from tests.support.buildah import export_output
from tests.support.buildkit_client import SessionFiles, attach_session, attach_shared_session, build, grpc_channel
from tests.support.images import Entry, digest_of, tar_bytes

CONFIG = b"{}"
ID = digest_of(CONFIG).removeprefix("sha256:")
OUTPUT = """STEP 1/3: FROM box
STEP 2/3: COPY . /
--> Using cache 123
STEP 3/3: RUN ls
a note
"""


class Program:
    """A buildah that says `OUTPUT`, and knows what it was given. `fault` is what it fails with."""

    def __init__(self) -> None:
        self.say: OutputCallback | None = None
        self.words: tuple[str, ...] = ()
        self.context: dict[str, str] = {}
        self.secrets: list[str] = []
        self.dockerfile = ""
        self.ignored = ""
        self.echo = b""
        self.output = OUTPUT
        self.fault = ""

    def __call__(self, say: OutputCallback) -> Buildah:
        self.say = say
        return cast(Buildah, self)

    async def capture(self, *words: str) -> str:
        return await asyncio.to_thread(export_output, words) or ID

    async def run(self, *words: str) -> None:
        assert self.say is not None, "it was asked for"
        self.words = words
        await asyncio.to_thread(self._look, words)
        for agent in (word.partition("=default=")[2] for word in words if word.startswith("--ssh=")):
            reader, writer = await asyncio.open_unix_connection(agent)
            writer.write(b"who?")
            self.echo = await reader.readexactly(4)
            writer.close()
        for piece in (self.output[:30], self.output[30:]):
            await self.say(piece.encode())
        if self.fault:
            raise precondition(self.fault)

    def _look(self, words: tuple[str, ...]) -> None:
        top = Path(words[-1])
        self.context = {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()}
        self.dockerfile = Path(words[words.index("--file") + 1]).read_text()
        self.ignored = next(Path(w.partition("=")[2]).read_text() for w in words if w.startswith("--ignorefile="))
        for kind, place in (w.split(",dest=") for w in words if w.startswith("--output=")):
            _ = shutil.copytree(top, place, symlinks=True) if kind.endswith("local") else Path(place).write_text("all")
        self.secrets = [Path(w.partition("src=")[2]).read_text() for w in words if w.startswith("--secret=")]
        Path(words[words.index("--iidfile") + 1]).write_text(f"sha256:{ID}")


class Images:
    def __init__(self) -> None:
        self.tagged: list[str] = []

    async def get(self, _name: str, *, platform: str = "") -> SimpleNamespace:
        return SimpleNamespace(image=SimpleNamespace(id=f"sha256:{ID}"), config=CONFIG, layers=())

    async def load(self, _pieces: object, **_: object) -> list[str]:
        return ["built"]

    async def tag(self, _name: str, new: str) -> None:
        self.tagged.append(new)


@pytest.fixture
def program() -> Program:
    return Program()


@pytest_asyncio.fixture
async def engine(tmp_path: Path, program: Program) -> AsyncIterator[Path]:
    """The socket of an engine that builds by `program`."""
    client = cast(Client, SimpleNamespace(images=Images()))
    engine, sessions = EngineState(client, tmp_path), SessionRegistry()
    engine.build_temp_dir.mkdir()
    engine.buildkit = BuildKit(Builder(client, sessions, engine.build_temp_dir, lambda: 1.5, program), sessions)
    runner = make_runner(make_app(engine), 10.0)
    await runner.setup()
    await web.UnixSite(runner, tmp_path / "docker.sock").start()
    yield tmp_path / "docker.sock"
    await runner.cleanup()
    await until(lambda: not any(engine.build_temp_dir.iterdir()), what="the files of all builds are removed")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    top = tmp_path / "project"
    (top / "src" / "deep").mkdir(parents=True)
    (top / "Dockerfile").write_text("FROM box\nCOPY . /\nRUN --mount=type=secret,id=key ls\n")
    (top / "src" / "deep" / "app").write_text("x" * 100_000)
    (top / "junk").write_text("not wanted")
    (top / ".dockerignore").write_text("# of no use there\n./junk\n")
    return top


@pytest_asyncio.fixture
async def files(engine: Path, project: Path) -> AsyncIterator[SessionFiles]:
    served = SessionFiles({"context": project, "dockerfile": project}, {"key": b"secret"})
    async with attach_session(engine, served):
        yield served


async def test_build_uses_files_from_the_client_session(engine: Path, program: Program, files: SessionFiles) -> None:
    async with grpc_channel(engine) as channel:
        asked = {"build-arg:WHO": "us", "build-arg:BUILDKIT_INLINE_CACHE": "1", "target": "last", "no-cache": ""}
        result, told, _ = await build(channel, asked, "made:1,made:2")
    assert result["containerimage.config.digest"] == f"sha256:{ID}"
    assert program.context.keys() == {"Dockerfile", ".dockerignore", "src/deep/app"}
    assert len(program.context["src/deep/app"]) == 100_000
    assert "junk" not in files.sent
    assert program.secrets == ["secret"]
    assert {"--build-arg=WHO=us", "--target=last", "--no-cache"} <= set(program.words)
    assert not any("BUILDKIT" in word for word in program.words)
    steps = [(step.name, step.cached) for status in told for step in status.vertexes if step.HasField("completed")]
    assert steps == [
        ("[internal] load build context", False),
        ("[1/3] FROM box", False),
        ("[2/3] COPY . /", True),
        ("[3/3] RUN ls", False),
    ]
    assert b"".join(log.msg for status in told for log in status.logs) == b"a note\n"


@pytest.mark.parametrize(
    ("steps", "config", "expected"),
    [
        ("COPY src /src", b"{}", {"src/deep/app"}),
        ("RUN ls", b"{}", {".dockerignore"}),
        (
            "COPY src /src",
            b'{"config": {"OnBuild": ["COPY . /"]}}',
            {"Dockerfile", ".dockerignore", "src/deep/app", "other"},
        ),
    ],
)
async def test_only_files_that_a_step_or_a_trigger_may_read_are_fetched(
    engine: Path,
    program: Program,
    files: SessionFiles,
    project: Path,
    monkeypatch: pytest.MonkeyPatch,
    steps: str,
    config: bytes,
    expected: set[str],
) -> None:
    monkeypatch.setitem(globals(), "CONFIG", config)
    monkeypatch.setitem(globals(), "ID", digest_of(config).removeprefix("sha256:"))
    (project / "Dockerfile").write_text(f"FROM box\n{steps}\n")
    (project / "other").write_text("x")
    async with grpc_channel(engine) as channel:
        await build(channel, {})
    assert program.context.keys() == expected
    assert ("other" in files.sent) == ("other" in expected)


@pytest.mark.parametrize("source", ["s*/.link", "src/*link", "src/.link/app"])
async def test_whole_context_is_fetched_for_a_path_with_a_symlink(
    engine: Path, program: Program, files: SessionFiles, project: Path, source: str
) -> None:
    """A client omits a symlink's target after a wildcard, or if an earlier path has gone through the same symlink."""
    (project / "Dockerfile").write_text(f"FROM box\nCOPY {source} /\n")
    (project / "src" / ".link").symlink_to("deep")
    async with grpc_channel(engine) as channel:
        await build(channel, {})
    assert "src/deep/app" in program.context


async def test_mount_of_a_stage_is_not_cached_if_a_trigger_reads_changed_files(
    engine: Path, program: Program, files: SessionFiles, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = b'{"config": {"OnBuild": ["COPY . /"]}}'
    monkeypatch.setitem(globals(), "CONFIG", config)
    monkeypatch.setitem(globals(), "ID", digest_of(config).removeprefix("sha256:"))
    (project / ".dockerignore").unlink()
    (project / "Dockerfile").write_text("FROM box AS one\nFROM box\nRUN --mount=from=one,target=/one ls\n")
    dockerfiles = set()
    for content in ("old", "newer"):
        (project / "other").write_text(content)
        async with grpc_channel(engine) as channel:
            await build(channel, {})
        dockerfiles.add(program.dockerfile)
    assert len(dockerfiles) == 2


async def test_failure_is_reported_on_its_step(engine: Path, program: Program, files: SessionFiles) -> None:
    program.fault = "exit status 1"
    async with grpc_channel(engine) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await build(channel, {})
    assert refused.value.details() == "exit status 1"


@pytest.mark.parametrize(
    ("asked", "words"),
    [
        ({"context": "https://example.com/x.git"}, "remote build contexts are not supported"),
        ({"requestid": "frontend.outline"}, "unsupported request frontend.outline"),
        ({"context:more": "input:more"}, "neither a directory nor an image"),
        ({"filename": "Nofile"}, "open Nofile: no such file"),
        ({"contextkey": "elsewhere"}, "failed to fetch directory 'elsewhere'"),
    ],
)
async def test_unsupported_builds_are_rejected(
    engine: Path, files: SessionFiles, asked: dict[str, str], words: str
) -> None:
    async with grpc_channel(engine) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await build(channel, asked)
    assert words in (refused.value.details() or "")


async def test_client_disconnect_cancels_its_build(engine: Path, program: Program, files: SessionFiles) -> None:
    begun, ended = asyncio.Event(), asyncio.Event()

    async def run(*_words: str) -> None:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    program.run = run  # type: ignore[method-assign]  # it never ends by itself
    async with grpc_channel(engine) as channel, asyncio.timeout(10):
        building = asyncio.create_task(build(channel, {}))
        await begun.wait()
    async with asyncio.timeout(10):
        await ended.wait()
    building.cancel()
    await asyncio.wait((building,))


async def test_client_directory_and_file_names_are_used(
    engine: Path, program: Program, files: SessionFiles, project: Path
) -> None:
    (project / "sub").mkdir()
    (project / "Dockerfile").rename(project / "dockerfile")
    shutil.copy(project / "dockerfile", project / "sub" / "Dockerfile.übung")
    (project / os.fsdecode(b"caf\xe9")).write_text("latin-1")
    (project / ".dockerignore").write_text("überflüssig\n*.log\n", encoding="utf-8")
    async with grpc_channel(engine) as channel:
        await build(channel, {})
        assert program.words[program.words.index("--file") + 1].endswith("/dockerfile/dockerfile")
        await build(channel, {"filename": "sub/Dockerfile.übung"})
        assert program.words[program.words.index("--file") + 1].endswith("/dockerfile/sub/Dockerfile.übung")
    assert program.context[os.fsdecode(b"caf\xe9")] == "latin-1"
    assert program.ignored == "überflüssig\n*.log"


async def test_files_that_change_size_arrive_as_sent(
    engine: Path, program: Program, files: SessionFiles, project: Path
) -> None:
    contents = {"gone": "", "shorter": "ab", "longer": "x" * 50_000, "huge": "y" * 5_000_001, "last": "as it was"}
    for name in contents:
        (project / name).write_text("z" * 9_000_000 if name == "huge" else "as it was")

    def change(path: Path) -> None:
        if path.name == "gone":
            path.unlink()
        elif path.name in contents:
            path.write_text(contents[path.name])

    files.before_data = change
    async with grpc_channel(engine) as channel:
        await build(channel, {})
    assert {name: program.context[name] for name in contents} == contents


@pytest.mark.parametrize(
    ("path", "message"), [("../outside", "escapes the target"), ("link/outside", "cannot overwrite a link")]
)
async def test_client_cannot_write_outside_the_context(
    engine: Path, files: SessionFiles, project: Path, monkeypatch: pytest.MonkeyPatch, path: str, message: str
) -> None:
    (project / "link").symlink_to(project.parent)
    (project / "renamed").write_text("x")
    describe = buildkit_client.describe_file
    monkeypatch.setattr(
        buildkit_client, "describe_file", lambda file, name: describe(file, path if name == "renamed" else name)
    )
    async with grpc_channel(engine) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await build(channel, {})
    assert message in (refused.value.details() or "")
    assert not list(project.parent.rglob("outside"))


@pytest.mark.parametrize(("name", "message"), [("file00", "failed to fetch directory"), ("file99", "unreadable")])
async def test_client_failure_amid_a_batch_is_reported(
    engine: Path, files: SessionFiles, project: Path, name: str, message: str
) -> None:
    """gRPC may replace the client's error with its own if a request is still being written, as after the first file."""
    for number in range(100):
        (project / "src" / f"file{number:02}").write_text("x")

    def fail(path: Path) -> None:
        if path.name == name:
            raise PermissionError("unreadable")

    files.before_data = fail
    async with grpc_channel(engine) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await build(channel, {})
    assert message in (refused.value.details() or "")


async def test_builds_share_directories_through_a_separate_session(
    engine: Path, program: Program, project: Path
) -> None:
    (project / "more").mkdir()
    for name in ("good", "junk"):
        (project / "more" / name).write_text(name)
    (project / "more" / ".dockerignore").write_text("junk\n")
    shared = SessionFiles({"context": project, "dockerfile": project, "more": project / "more"})
    asked = {
        "context:more": "local:more",
        **{f"local-sessionid:{name}": "shared" for name in ("context", "dockerfile", "more")},
    }
    async with (
        attach_session(engine, SessionFiles({}, {"key": b"secret"})),
        grpc_channel(engine) as channel,
        attach_shared_session(channel, shared, "shared"),
    ):
        await build(channel, asked)
    assert (program.secrets, "src/deep/app" in program.context) == (["secret"], True)
    assert [name for name in shared.sent if name in ("good", "junk")] == ["good"]


async def test_build_can_use_the_result_of_another(engine: Path, program: Program, files: SessionFiles) -> None:
    results = []
    async with grpc_channel(engine) as channel:
        for name in ("made:1", ""):
            _, _, solved = await build(channel, {}, name)
            results.append(solved.ref.definition)
        await build(channel, {f"context:{n}": f"input:{n}" for n in "ab"}, inputs=dict(zip("ab", results, strict=True)))
    expected = {"--build-context=a=docker-image://made:1", f"--build-context=b=docker-image://sha256:{ID}"}
    assert expected <= set(program.words)


@pytest.mark.parametrize("kind", ["local", "tar"])
async def test_build_can_export_files_instead_of_an_image(engine: Path, project: Path, kind: str) -> None:
    (project / "link").symlink_to("junk")
    (project / "src" / "name").hardlink_to(project / "src" / "deep" / "app")
    files = SessionFiles({"context": project, "dockerfile": project})
    async with attach_session(engine, files, directory=kind == "local"), grpc_channel(engine) as channel:
        result, *_ = await build(channel, {}, exporter=kind)
    assert result == {}
    if kind == "tar":
        assert files.results == [("", b"all")]
        return
    assert [name for name, _ in files.results] == [
        *(".dockerignore", "Dockerfile", "link", "src", "src/deep", "src/deep/app", "src/name")
    ]
    assert dict(files.results)["link"] == b"junk"
    assert len(dict(files.results)["src/deep/app"]) == 100_000


async def test_legacy_buildkit_client_can_export_files(engine: Path, project: Path) -> None:
    files = SessionFiles({"context": project, "dockerfile": project})
    async with (
        attach_session(engine, files, directory=True),
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(engine))) as client,
    ):
        query = {"version": "2", "remote": "client-session", "session": "the-session"}
        for kind, expected in (("local", 200), ("oci", 501)):
            asked = {**query, "outputs": json.dumps([{"Type": kind, "Attrs": {}}])}
            async with client.post("http://engine/build", params=asked) as response:
                assert response.status == expected
                said = await response.text()
    assert "oci is not supported" in said
    assert "Dockerfile" in dict(files.results)


async def test_steps_use_the_client_ssh_agent(
    engine: Path, program: Program, files: SessionFiles, project: Path
) -> None:
    (project / "Dockerfile").write_text("FROM box\nRUN --mount=type=ssh --mount=type=ssh,id=none ls\n")
    async with grpc_channel(engine) as channel:
        await build(channel, {})
    assert program.echo == b"who?"
    assert sum(word.startswith("--ssh=") for word in program.words) == 1


async def test_build_context_can_be_an_archive(engine: Path, program: Program) -> None:
    archive = tar_bytes([Entry("Dockerfile", b"FROM box\n"), Entry("a", b"b"), Entry(".dockerignore", b"a")])
    async with attach_session(engine, SessionFiles({}, archive=archive)), grpc_channel(engine) as channel:
        await build(channel, {"context": "http://buildkit-session/the-archive"})
    assert program.context == {"Dockerfile": "FROM box\n", "a": "b", ".dockerignore": "a"}


async def test_build_continues_without_a_status_reader(engine: Path, program: Program, files: SessionFiles) -> None:
    program.output = "".join(f"STEP {number}/999: RUN ls\nnoted\n" for number in range(999))
    async with grpc_channel(engine) as channel:
        result, *_ = await build(channel, {}, listens=False)
    assert result["containerimage.digest"] == f"sha256:{ID}"


async def test_full_disk_is_reported(engine: Path, program: Program, files: SessionFiles) -> None:
    def full(words: tuple[str, ...]) -> None:
        raise OSError(28, "No space left on device", "/drafts")

    program._look = full  # type: ignore[method-assign]  # it has no room
    async with grpc_channel(engine) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await build(channel, {})
    assert refused.value.details() == "cannot store the build files on the node: /drafts: no space left on device"
