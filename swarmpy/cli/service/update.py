"""`swarmpy service update`."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import click

from swarmpy.cli.flags.flag import add_flags
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.service.flags import UNSUPPORTED_FLAGS, UPDATE_FLAGS
from swarmpy.cli.service.policy_flags import settle_replicas
from swarmpy.cli.service.spec_builder import NON_SPEC_FLAGS, parse_resolve_policy, update_spec
from swarmpy.cli.service.wait import print_if_unchanged, submit_change
from swarmpy.cli.session import Session
from swarmpy.deploy.image_resolver import ResolveImagePolicy, ServiceImageResolver
from swarmpy.errors import precondition

if TYPE_CHECKING:
    from swarmpy.client import Client, ServiceWriteResult


@click.command()
@add_flags(UPDATE_FLAGS)
@unsupported_flags(UNSUPPORTED_FLAGS)
@click.argument("ref", metavar="SERVICE")
@click.pass_obj
def update(session: Session, /, ref: str, **values: Any) -> None:
    """Update a service. Its tasks are replaced according to its update policy."""
    flags = FlagValues(values, UPDATE_FLAGS)
    rollback = flags.enabled("rollback")
    if rollback and flags.any_except(ignoring=(*NON_SPEC_FLAGS, "rollback")):
        raise usage_error("--rollback cannot be combined with other changes")

    policy = parse_resolve_policy(flags, ResolveImagePolicy.CHANGED)

    async def call(client: Client) -> ServiceWriteResult:
        service = (await client.services.get(ref)).service
        if rollback:
            return await client.services.rollback(service)
        networks = {}
        if flags.any("network-add", "network-rm"):
            networks = {network.id: network.name for network in await client.networks.list()}
        spec = settle_replicas(service, update_spec(service.spec, flags, session.environ, networks), flags)
        resolver = ServiceImageResolver(
            session, session.environ, client, policy, with_auth=flags.enabled("with-registry-auth")
        )
        if refusal := await resolver.check_login(spec, service.spec):
            raise precondition(refusal)
        wanted = await (resolver.resolve_again(spec, service.spec) if flags.any("image") else resolver.refresh(spec))
        auth = await resolver.credentials(wanted)
        is_allowed = flags.enabled("allow-regressions")
        write = partial(client.services.update, allow_regressions=is_allowed, skip_backup=flags.enabled("no-backup"))
        with session.if_interrupted("The update may continue in the background: see `swarmpy operation ls`."):
            written = await write(service, wanted, auth=auth, show=lambda wait: session.warn(f"The update {wait}."))
        if auth is None and not is_allowed:
            print_if_unchanged(session, service, written.service)
        return written

    submit_change(
        session,
        call,
        accepted_line=lambda service: ref,
        detach=flags.enabled("detach"),
        quiet=flags.enabled("quiet"),
        rollback=rollback,
    )
