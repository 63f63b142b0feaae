"""Runs a build for a BuildKit client: fetches its files, runs buildah, and reports each step."""

from __future__ import annotations

import asyncio
import codecs
import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from swarmpy.client import Client
from swarmpy.docker_json.build_request import BuildOptions
from swarmpy.docker_json.solve_request import BuildInputs
from swarmpy.errors import SwarmError, invalid, precondition
from swarmpy.image_build import builder
from swarmpy.image_build.buildah import Buildah, OutputCallback
from swarmpy.image_build.buildkit.api import control_pb2 as pb
from swarmpy.image_build.buildkit.fetch import fetch_inputs, forward_ssh_agents
from swarmpy.image_build.buildkit.session import SessionRegistry
from swarmpy.image_build.buildkit.steps import BuildStepTracker

StatusCallback = Callable[[pb.StatusResponse], Awaitable[None]]

_LOAD_CONTEXT_STEP: Final = "[internal] load build context"
_EXPORT_STEP: Final = "exporting to client"


class Builder:
    """Runs and cancels the builds of all BuildKit clients."""

    def __init__(
        self,
        client: Client,
        sessions: SessionRegistry,
        temp_dir: Path,
        now: Callable[[], float],
        make_buildah: Callable[[OutputCallback], Buildah] | None = None,
    ) -> None:
        """Set up the builder.

        Args:
            temp_dir: the directory for temporary build files.
            now: returns Unix time.
            make_buildah: creates a `Buildah` with the given output callback; None uses the installed one.
        """
        self._client = client
        self._sessions = sessions
        self._temp_dir = temp_dir
        self._now = now
        self._make_buildah = make_buildah or partial(Buildah, os.environ)
        self._running: dict[str, asyncio.Task[str]] = {}

    def cancel(self, ref: str) -> None:
        """Cancel a build if it is running."""
        if ref in self._running:
            self._running[ref].cancel()

    async def build(self, ref: str, options: BuildOptions, source: BuildInputs, on_status: StatusCallback) -> str:
        """Build an image and return its ID, or an empty string if the result is exported to the client as files.

        Args:
            ref: the client's ID for the build.
            on_status: called with each status update.

        Raises:
            SwarmError: a step fails, the client does not provide an input, or the build is cancelled.
        """
        if ref in self._running:
            raise invalid(f"build {ref!r} already exists")
        task = self._running[ref] = asyncio.create_task(self._build(ref, options, source, on_status))
        try:
            await asyncio.wait((task,))
            if task.cancelled():
                raise precondition("the build was cancelled")
            return task.result()
        finally:
            del self._running[ref]
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def _build(
        self, ref: str, build_options: BuildOptions, source: BuildInputs, on_status: StatusCallback
    ) -> str:
        steps = BuildStepTracker(ref, self._now)
        decoder = codecs.getincrementaldecoder("utf-8")("replace")

        async def on_output(chunk: bytes) -> None:
            for status in steps.feed(decoder.decode(chunk)):
                await on_status(status)

        buildah = self._make_buildah(on_output)
        try:
            async with builder.context_directory(self._temp_dir) as build_dir:
                await on_status(steps.start(_LOAD_CONTEXT_STEP))
                session = await self._sessions.find(source.session)
                spec = await fetch_inputs(build_options, source, self._sessions, build_dir)
                output = f"type={build_options.output},dest={build_dir / 'result'}" if build_options.output else ""
                async with forward_ssh_agents(spec, session, build_dir) as options:
                    spec = replace(spec, options=(*spec.options, *options), output=output)
                    image_id = await builder.build(self._client, buildah, spec, session.fetch_credentials, build_dir)
                if output:
                    await on_status(steps.start(_EXPORT_STEP))
                    await session.send_result(build_dir / "result")
        except SwarmError as error:
            await on_status(steps.end(error.message))
            raise
        await on_status(steps.end())
        return image_id
