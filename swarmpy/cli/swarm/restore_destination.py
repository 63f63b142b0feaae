"""The node on which a swarm is restored: the selected one, or an empty server that `--host` installs."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.node import hosts
from swarmpy.cli.session import Session
from swarmpy.cli.swarm.first_host import FirstHost
from swarmpy.errors import precondition

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.results import Recovered
    from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
    from swarmpy.provision.installer import Installer

T = TypeVar("T")

DESTINATION_FLAGS: Final = (
    Flag("host", hosts.HOST_FORMAT, "Install swarmpy on this host over SSH, restore there, and save a context"),
    Flag(
        "advertise-addr", "ADDRESS[:PORT]", "Address advertised to other nodes (default: the node's address, port 2377)"
    ),
    Flag("listen-addr", "ADDRESS[:PORT]", "Listen address of the manager"),
)


class RestoreDestination:
    """The node to restore a swarm on, as selected by the CLI's context or state directory.

    Attributes:
        is_drill: the original swarm is still running, and the restored copy must not be mistaken for it.
        command_prefix: the start of a command line that reaches the restored swarm.
    """

    def __init__(self, session: Session, flags: FlagValues, *, is_drill: bool = False) -> None:
        self._session, self._flags = session, flags
        self.is_drill, self.command_prefix = is_drill, session.command_prefix
        self._advertise_addr = flags.text("advertise-addr") or ""

    def prepare(self, cluster: Cluster) -> None:
        """Make the node ready for this swarm. May be called again with another."""

    def run(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        return self._session.run(work)

    async def restore(self, client: Client, chunks: Callable[[], Iterable[bytes]]) -> Recovered:
        """Restore a snapshot file, and print what was kept."""
        restored = await client.node.restore(
            chunks,
            advertise_addr=self._advertise_addr,
            listen_addr=self._flags.text("listen-addr") or "",
            is_drill=self.is_drill,
        )
        self._announce(restored)
        print_recovery_notes(self._session, restored.kept)
        if self.is_drill:
            self._session.echo("- not kept: alert receivers and heartbeat URLs; add them if this copy is to stay")
        return restored

    def check_images(self) -> int:
        """Wait for the restored swarm's images, print an error for each missing one, and return the exit status."""
        from swarmpy.cli.swarm.restored_images import wait_for_images

        errors = self.run(lambda client: wait_for_images(self._session, client))
        for message in errors:
            self._session.warn(f"Error: {message}")
        return 1 if errors else 0

    def _announce(self, restored: Recovered) -> None:
        self._session.echo(
            f"Swarm restored: current node ({restored.node_id}) is now its manager, at {restored.addr}.\n"
        )


class _NewHost(RestoreDestination):
    """A server on which swarmpy is installed before the restore.

    The server's context then becomes the current one, unless the restore is a drill (`--read-only`).
    """

    def __init__(self, session: Session, flags: FlagValues, installer: Installer, *, is_drill: bool) -> None:
        super().__init__(session, flags, is_drill=is_drill)
        self._host = FirstHost(session, flags, installer, "advertise-addr", "listen-addr")
        self._spec: ClusterSpec | None = None
        self._node_id = ""
        if is_drill:
            self.command_prefix = session.with_options(context=self._host.context.name).command_prefix

    def prepare(self, cluster: Cluster) -> None:
        spec = cluster.spec
        is_public = spec.mesh is not None and not cluster.mesh_status.is_on_private_network
        host = self._host.prepare(spec, advertises_public=is_public)
        if host.facts.node_id:
            raise precondition(
                f"{host.login} is a manager already, so nothing was restored: name an empty server. To connect to "
                "its swarm instead, such as after an interrupted restore, run `swarmpy swarm init --host "
                f"{host.login}`, which leaves an existing manager unchanged"
            )
        self._advertise_addr = self._advertise_addr or host.nat_address
        self._spec = spec

    def report_firewall(self) -> None:
        if self._spec is not None and self._node_id:
            self._host.report_firewall(self._spec, self._node_id)

    def run(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        return self._session.run(work, connect=self._host.connect)

    def _announce(self, restored: Recovered) -> None:
        self._session.echo(f"Swarm restored: {self._host.login} ({restored.node_id}) is now its manager.")
        self._node_id = restored.node_id
        if self.is_drill:
            self._host.save_context(restored.cluster_id, restored.node_id)
            self._session.echo(f"The current context is unchanged. Reach this copy with `{self.command_prefix}`.\n")
            return
        self._host.use_context(restored.cluster_id, restored.node_id)
        self._session.echo(f'The current context is "{self._host.context.name}".\n')


@contextmanager
def open_destination(
    session: Session, flags: FlagValues, archives: Sequence[Path], command: str, *, is_drill: bool = False
) -> Iterator[RestoreDestination]:
    """Yield the destination that `DESTINATION_FLAGS` select. `command` is for error messages."""
    if flags.any("host"):
        with hosts.open_installer(session, archives) as installer:
            yield (host := _NewHost(session, flags, installer, is_drill=is_drill))
            host.report_firewall()
        return
    if archives:
        raise usage_error("--archive needs --host")
    session.require_one_host(command, "name an empty server with --host")
    yield RestoreDestination(session, flags, is_drill=is_drill)


def print_recovery_notes(session: Session, messages: tuple[str, ...]) -> None:
    """Print what was and was not preserved by a restore or `--force-new-cluster`."""
    for message in messages:
        session.echo(f"- {message}")
