"""The server that `--host` installs as a swarm's first manager, for `swarm init` and for restores."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.node.firewall import confirm_firewalls, print_rules_for_first
from swarmpy.cli.node.hosts import parse_logins
from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError
from swarmpy.util.addresses import parse_address

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.contexts import RemoteContext, SshHost
    from swarmpy.model.cluster.cluster import ClusterSpec
    from swarmpy.provision.installer import ExaminedHost, Installer


class FirstHost:
    """The server that will be a swarm's first manager.

    This class prepares the server, saves its context and reports its firewall. The caller creates or restores the
    swarm.

    Args:
        address_flags: the names of the command's address flags, in the order of the fields of `FirstAddresses`.
    """

    def __init__(self, session: Session, flags: FlagValues, installer: Installer, *address_flags: str) -> None:
        from swarmpy.provision.checks import FirstAddresses

        self._session, self._installer = session, installer
        parsed = (flags.parse(name, lambda text: parse_address(text, "the address")) for name in address_flags)
        self._addresses = FirstAddresses(*parsed)
        (self.login,) = parse_logins([flags.text("host") or ""])
        self.context = _find_context(session, self.login)
        self._host: ExaminedHost | None = None

    def prepare(self, spec: ClusterSpec, *, advertises_public: bool) -> ExaminedHost:
        """Install and start swarmpy on the host for a swarm with these settings, unless it is already a manager.

        This method may be called more than once. See `Installer.prepare_first` for `advertises_public`.
        """
        import asyncio

        self._host = self._host or asyncio.run(self._installer.examine_first(self.login, self._addresses))
        asyncio.run(
            self._installer.prepare_first(self._host, self._addresses, spec, advertises_public=advertises_public)
        )
        return self._host

    def connect(self) -> Client:
        return self._installer.connect(self.login)

    def use_context(self, cluster_id: str, node_id: str) -> None:
        """Save the context, and make it current."""
        from swarmpy.client.contexts import ContextStore

        self.save_context(cluster_id, node_id)
        ContextStore(self._session.environ).use(self.context.name)

    def save_context(self, cluster_id: str, node_id: str) -> None:
        """Save the context with this host as its only host, replacing any hosts of an earlier swarm."""
        from swarmpy.client.contexts import ContextStore

        store, name = ContextStore(self._session.environ), self.context.name
        store.save(self.context._replace(hosts=(self.login,)))
        store.record_cluster_id(name, cluster_id)
        store.record_node_id(name, self.login, node_id)

    def report_firewall(self, spec: ClusterSpec, node_id: str) -> None:
        """Print the firewall rules that the host needs.

        If the swarm manages the host's firewall, wait until that firewall is active instead.
        """
        assert self._host is not None, "`prepare` comes first"
        if spec.firewall:
            self._session.run(lambda client: confirm_firewalls(self._session, client, [node_id]), connect=self.connect)
        else:
            print_rules_for_first(self._session, spec, self._host, self._addresses.control_port)


def _find_context(session: Session, login: SshHost) -> RemoteContext:
    """Return the context to save for a new swarm: the one that `--context` names, or one named after the host.

    Raises:
        SwarmError: ALREADY_EXISTS if a context of that name is for other hosts.
    """
    from swarmpy.client.contexts import DEFAULT_CONTEXT, ContextStore, RemoteContext, parse_context
    from swarmpy.provision.installer import context_name

    name, store = session.context or context_name(login), ContextStore(session.environ)
    context = store.get(name) if name in store.names() else parse_context(name, f"ssh://{login}")
    if name == DEFAULT_CONTEXT or not isinstance(context, RemoteContext) or login not in context.hosts:
        message = f'context "{name}" is for other hosts: run `swarmpy --context NEW_NAME swarm init ...`'
        raise SwarmError(Code.ALREADY_EXISTS, message)
    return context
