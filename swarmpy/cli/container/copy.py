"""`swarmpy container cp`: copy files to and from a container."""

from __future__ import annotations

import os
import posixpath
import stat
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.reasons import Reason

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.containers import Containers

_STDIO: Final = "-"


@dataclass(frozen=True, slots=True)
class CopyEndpoint:
    """The container side of a copy: `ref` names the container, and `containers` is the API of its node.

    Attributes:
        directory: where relative paths start; empty for the root.
        as_user: whether uploaded files belong to the container's user. The container must then have a user set.
    """

    containers: Containers
    ref: str
    directory: str = ""
    as_user: bool = False

    async def upload(self, directory: str, chunks: AsyncIterator[bytes], *, owners: bool) -> None:
        await self.containers.copy_in(self.ref, directory, chunks, owners=owners or self.as_user, as_user=self.as_user)


@click.command()
@click.option("-a", "--archive", "owners", is_flag=True, help="Preserve ownership and setuid/setgid bits.")
@click.option("-L", "--follow-link", "follow", is_flag=True, help="Follow a symbolic link in SOURCE.")
@click.option("-q", "--quiet", is_flag=True, hidden=True)
@click.argument("source", metavar="SOURCE")
@click.argument("target", metavar="TARGET")
@click.pass_obj
def cp(session: Session, source: str, target: str, owners: bool, follow: bool, quiet: bool) -> None:
    """Copy files between CONTAINER:PATH and the local filesystem.

    Directories are copied recursively; SOURCE/. copies only the contents. Use - to read a tar archive from
    standard input or write one to standard output.
    """

    async def locate(client: Client, ref: str) -> CopyEndpoint:
        return CopyEndpoint(client.containers, ref)

    copy_files(session, source, target, locate, owners=owners, follow=follow)


def copy_files(
    session: Session,
    source: str,
    target: str,
    locate: Callable[[Client, str], Awaitable[CopyEndpoint]],
    *,
    owners: bool,
    follow: bool,
) -> None:
    """Copy between a local path and `REF:PATH`. `locate` finds the container for REF."""
    from_ref, from_path = _split_container_path(source)
    to_ref, to_path = _split_container_path(target)
    if bool(from_ref) == bool(to_ref):
        raise usage_error(
            "copying between containers is not supported" if from_ref else "must specify at least one container source"
        )
    local = None if from_ref or from_path == _STDIO else LocalCopySource.from_argument(from_path, follow=follow)

    async def work(client: Client) -> None:
        remote = await locate(client, from_ref or to_ref)
        containers, ref = remote.containers, remote.ref
        path = posixpath.join(remote.directory, from_path if from_ref else to_path)
        if from_ref:
            await _copy_from_container(session, containers, ref, path, to_path, owners=owners, follow=follow)
        elif local is None:
            from swarmpy.client.images import pieces_of

            await remote.upload(path, pieces_of(sys.stdin.buffer, "standard input"), owners=owners)
        else:
            directory, name = await _resolve_container_destination(containers, ref, path, local)
            await remote.upload(directory, pack_chunks(local.path, name), owners=owners)

    session.run(work)


@dataclass(frozen=True, slots=True)
class LocalCopySource:
    """A local file or directory to copy. With `only_contents`, copy its contents but not the directory itself."""

    path: Path
    name: str
    is_directory: bool
    only_contents: bool

    @classmethod
    def from_argument(cls, text: str, *, follow: bool) -> LocalCopySource:
        """Resolve a local source path from the command line.

        Raises:
            SwarmError: NOT_FOUND if the path cannot be accessed.
        """
        from swarmpy.util.archive.tar import refers_to_directory_contents

        path = Path(os.path.abspath(text))  # noqa: PTH100 (like Docker, drop `..` without resolving links)
        try:
            is_directory = text.endswith(("/", "/."))
            follow_symlinks = follow or is_directory
            found = os.stat(f"{path}/" if is_directory else path, follow_symlinks=follow_symlinks)  # noqa: PTH116 (the slash)
            real = path.resolve() if follow_symlinks else path
        except OSError as error:
            message = f"cannot copy {text}: {(error.strerror or str(error)).lower()}"
            raise SwarmError(Code.NOT_FOUND, message) from error
        return cls(real, path.name, stat.S_ISDIR(found.st_mode), refers_to_directory_contents(text) or not path.name)


def _split_container_path(text: str) -> tuple[str, str]:
    """Split `CONTAINER:PATH`. The container is empty for a local path, which includes `./a:b`, as in Docker."""
    ref, colon, path = text.partition(":")
    return (ref, path) if colon and ref and not ref.startswith((".", "/")) else ("", text)


async def _copy_from_container(
    session: Session, containers: Containers, ref: str, path: str, target: str, *, owners: bool, follow: bool
) -> None:
    chunks = containers.copy_out(ref, path, follow=follow)
    if target == _STDIO:
        from swarmpy.cli.output.raw import write_bytes

        async for chunk in chunks:
            write_bytes(session.out, chunk)
        return
    from swarmpy.util.archive.tar import top_entry_name

    found = await containers.stat(ref, path, follow=follow)
    # Take the file name from the path that the user typed, not from the node's response. A compromised node must not
    # choose where files are written.
    local_path, rename = _resolve_local_destination(target, top_entry_name(path), is_directory=found.directory)
    unpack = _unpack if found.directory else _unpack_file
    try:
        await unpack(chunks, local_path, rename=rename, owners=owners)
    except OSError as error:
        raise _to_copy_error(error) from error


def _resolve_local_destination(text: str, name: str, *, is_directory: bool) -> tuple[Path, str]:
    """Return the local directory to extract into and the new name of the archive's top-level entry.

    The name is empty if the entry's contents go directly into that directory.

    Raises:
        SwarmError: the source cannot be copied to this destination.
    """
    local_path = Path(os.path.realpath(text))  # write to a symlink's target instead of replacing the link
    only_contents = name in (".", "/")
    if local_path.is_dir():
        return local_path, "" if only_contents else name
    if local_path.exists():
        if is_directory:
            raise invalid(f"cannot copy a directory to the file {text}")
        if not local_path.is_file():
            raise invalid(f"{text} is not a regular file or a directory: use - to write to standard output")
        if text.endswith(("/", "/.")):
            raise invalid(f"{text} is not a directory")
        return local_path.parent, local_path.name
    if text.endswith(("/", "/.")) and not is_directory:
        raise not_found(f"the directory {text} does not exist: create it first")
    if not local_path.parent.is_dir():
        raise not_found(f"the directory {local_path.parent} does not exist: create it first")
    if only_contents:
        local_path.mkdir()
        return local_path, ""
    return local_path.parent, local_path.name


async def _resolve_container_destination(
    containers: Containers, ref: str, path: str, local: LocalCopySource
) -> tuple[str, str]:
    """Return the container directory to extract into and the name for the archive's top-level entry."""
    absolute_path = posixpath.normpath("/" + path.lstrip("/"))
    try:
        found = await containers.stat(ref, absolute_path)
        if found.link_target:  # write to a symlink's target instead of replacing the link
            absolute_path = found.link_target
            found = await containers.stat(ref, absolute_path)
    except SwarmError as error:
        if error.reason is not Reason.FILE_NOT_FOUND:
            raise
        if path.endswith(("/", "/.")) and not local.is_directory:
            raise not_found(f"the directory {path} does not exist in {ref}: create it first") from error
        return posixpath.split(absolute_path)
    if found.directory:
        return absolute_path, "." if local.only_contents else local.name
    if local.is_directory:
        raise invalid(f"cannot copy a directory to the file {path} in {ref}")
    if path.endswith(("/", "/.")):
        raise invalid(f"{path} is not a directory in {ref}")
    return posixpath.split(absolute_path)


async def pack_chunks(local_path: Path, name: str) -> AsyncIterator[bytes]:
    """Yield a tar archive of local files, whose top entry is `name`, in chunks that each fill a request."""
    import asyncio

    from swarmpy.client.containers import COPY_BYTES
    from swarmpy.util.archive import tar

    pieces = tar.iter_pack(local_path, name)
    try:
        while chunk := await asyncio.to_thread(_join_next, pieces, COPY_BYTES):
            yield chunk
    except OSError as error:
        raise _to_copy_error(error) from error


def _join_next(pieces: Iterator[bytes], min_bytes: int) -> bytes:
    """Return the next pieces as one chunk, which is shorter than `min_bytes` only at the end."""
    taken, size_bytes = [], 0
    for piece in pieces:
        taken.append(piece)
        size_bytes += len(piece)
        if size_bytes >= min_bytes:
            break
    return b"".join(taken)


async def _unpack_file(chunks: AsyncIterator[bytes], local_path: Path, *, rename: str, owners: bool) -> None:
    """Extract a single file. An existing file is replaced only once the new file is complete."""
    import tempfile

    with tempfile.TemporaryDirectory(prefix=".swarmpy-cp-", dir=local_path) as staging:
        await _unpack(chunks, Path(staging), rename=rename, owners=owners)
        Path(staging, rename).replace(local_path / rename)  # noqa: ASYNC240 (nothing else runs meanwhile)


async def _unpack(chunks: AsyncIterator[bytes], local_path: Path, *, rename: str, owners: bool) -> None:
    """Extract a streamed tar archive in a worker thread."""
    import asyncio

    from swarmpy.util.archive import tar

    read_fd, write_fd = os.pipe()

    def work() -> None:
        with os.fdopen(read_fd, "rb") as source:
            tar.unpack(source, local_path, rename=rename, owners=owners)

    unpacking = asyncio.get_running_loop().run_in_executor(None, work)
    try:
        with os.fdopen(write_fd, "wb", buffering=0) as out:
            async for chunk in chunks:
                await asyncio.to_thread(out.write, chunk)
    except BrokenPipeError:
        pass  # the archive ended, or extraction failed and raises below
    finally:
        # Wait for the thread, but do not raise its error here. If reading `chunks` failed, the thread only reports a
        # truncated archive, which would hide the real cause.
        await asyncio.gather(unpacking, return_exceptions=True)
    await unpacking


def _to_copy_error(error: OSError) -> SwarmError:
    return SwarmError(
        Code.FAILED_PRECONDITION,
        f"cannot copy {error.filename2 or error.filename or 'files'}: {(error.strerror or str(error)).lower()}",
    )
