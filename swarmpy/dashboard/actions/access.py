"""The actions on users and tokens."""

from __future__ import annotations

from swarmpy.cli.access import grants as flags
from swarmpy.client import Client
from swarmpy.dashboard.actions.base import Form, Panel, ask_first, choice_of, text_of, words_of
from swarmpy.errors import invalid
from swarmpy.model.access.users import Grant, Role


async def _grants(client: Client, form: Form) -> tuple[list[Grant], list[str]]:
    """Return the grant that the form describes, if any, and the warnings about it."""
    role, allow = choice_of(form, "role", Role) if form.get("role") else None, text_of(form, "allow")
    requested = flags.parse_grants(role, words_of(form, "stack"), flags.GrantChange([allow] if allow else []))
    if requested and await flags.needs_managers(client, requested[0]):
        return [flags.allow_managers(requested[0])], [flags.MANAGERS_WARNING]
    return list(requested), []


async def create_token(client: Client, _: str, form: Form) -> Panel:
    user, ttl_s = text_of(form, "user"), flags.parse_ttl_s(text_of(form, "ttl"))
    grants, warnings = await _grants(client, form)
    if bool(user) == bool(grants):
        raise invalid("choose either a user, or a role and its stacks")
    if panel := ask_first(form, warnings, "Create"):
        return panel
    cluster = (await client.cluster.get()).cluster
    created = await client.tokens.create(text_of(form, "name"), user=user, grants=grants, ttl_s=ttl_s)
    return Panel("panels/token.html", {"created": created, "warnings": flags.credential_warnings(cluster)})


async def revoke_token(client: Client, token_id: str, form: Form) -> list[str]:
    await client.tokens.revoke(token_id)
    return ["Revoked the token"]


async def create_user(client: Client, _: str, form: Form) -> list[str] | Panel:
    grants, warnings = await _grants(client, form)
    if panel := ask_first(form, warnings, "Create"):
        return panel
    user = await client.users.create(text_of(form, "name"), grants)
    return [f"Created {user.name}, who needs a token to connect"]


async def remove_user(client: Client, user_id: str, form: Form) -> list[str]:
    user = await client.users.get(user_id)
    await client.users.remove(user.id)
    return [f"Removed {user.name}"]
