"""A single sign-on issuer, and a token that has been used."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from typing import Final

from scripts.cluster import Node, until
from scripts.sample_state.commands import run_commands, serving, until_listening

ISSUER_PORT: Final = 9400
USER_PORT: Final = 2376
SSO_COMMANDS: Final = (
    f"sso add --client-id swarm --client-secret-file {{root}}/client-secret acme http://127.0.0.1:{ISSUER_PORT}",
    "sso grant --group devs --role deployer --stack shop acme",
)


async def add_issuer(node: Node) -> None:
    async with serving(node, ISSUER_PORT, sys.executable, "-m", "oidc_provider_mock", f"--port={ISSUER_PORT}"):
        await run_commands(node, SSO_COMMANDS)


async def use_token(node: Node) -> None:
    await node.cli("swarm", "update", "--user-port", str(USER_PORT))
    token = (await node.cli("token", "create", "--role", "viewer", "--stack", "shop", "used")).out.strip()
    await until_listening(node, node.address, USER_PORT)
    await run_with_token(node, token, "service", "ls")

    async def is_recorded() -> bool:
        return any(token.last_used_at for token in await node.client.tokens.list())

    await until(is_recorded, what="the token's use is stored")


async def create_deployer_token(node: Node, stack: str) -> str:
    """Return a token whose services may run on the manager, the only node whose files are archived."""
    options = ("--role", "deployer", "--stack", stack, "--allow", "managers")
    return (await node.cli("token", "create", *options, f"{stack}-agent")).out.strip()


async def run_with_token(node: Node, token: str, *arguments: str) -> None:
    """Run a command through the user port, which `use_token` opens."""
    command = [*node.location.nsenter, sys.executable, "-m", "swarmpy", *arguments]
    environ = {**node.environ, "SWARMPY_HOST": node.address, "SWARMPY_TOKEN": token}
    await asyncio.to_thread(subprocess.run, command, env=environ, check=True, stdout=subprocess.DEVNULL)
