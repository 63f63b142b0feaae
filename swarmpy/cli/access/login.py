"""`swarmpy user login`, `user logout` and `token exchange`: getting a token by single sign-on."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.access.grants import format_expiry, format_grants
from swarmpy.cli.access.sso import read_text
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.session import Session
from swarmpy.client.contexts import HOST_CONTEXT, ContextStore
from swarmpy.client.user_context import HOST_VARIABLE, TOKEN_FILE_VARIABLE, TOKEN_VARIABLE, UserPortContext
from swarmpy.errors import Code, SwarmError, precondition

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.users import CreatedToken

ROOT_DIGEST_VARIABLE: Final = "SWARMPY_ROOT_DIGEST"
JWT_VARIABLE: Final = "SWARMPY_JWT"
CALLBACK_PORT: Final = 8378

_root_digest_option: Final = click.option(
    "--root-digest",
    default="",
    metavar="DIGEST",
    help=f"Identifies the cluster; `sso add` prints it (default: ${ROOT_DIGEST_VARIABLE}, or that of the last login).",
)


@click.command()
@_root_digest_option
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=CALLBACK_PORT,
    metavar="PORT",
    help=f"Port of the redirect URI, http://localhost:PORT/callback (default: {CALLBACK_PORT}).",
)
@click.option("--no-browser", is_flag=True, help="Only print the link.")
@click.pass_obj
def login(session: Session, root_digest: str, port: int, no_browser: bool) -> None:
    """Log in with a browser, and store the session's token for the current context."""
    from swarmpy.cli.access.browser_login import log_in_with_browser

    context = _stored_context(session)
    if context.token_file:
        raise precondition(
            f'context "{context.name}" uses a token file: to log in, create a context without --token-file'
        )
    digest = _find_root_digest(session, context, root_digest)

    def show(url: str) -> None:
        session.warn(f"To log in, open this link in a browser on this machine:\n{url}")
        session.err.flush()
        if not no_browser:
            click.launch(url)

    created = session.run(
        lambda client: log_in_with_browser(client, port, show), connect=lambda: _connect(session, context, digest)
    )
    ContextStore(session.environ).save_login(context.name, digest, created.text)
    session.echo(_summary(session, created))
    for variable in filter(session.environ.get, (TOKEN_VARIABLE, TOKEN_FILE_VARIABLE)):
        session.warn(f"Warning: {variable} overrides this login: unset it")


@click.command()
@click.pass_obj
def logout(session: Session) -> None:
    """Revoke the current context's session, and delete its token."""
    context = _stored_context(session)
    if not context.session_file:
        session.warn(f'You are not logged in to context "{context.name}".')
        return

    def connect() -> Client:
        from swarmpy.client import Client

        token = context._replace(token_file="").read_token({})
        return Client.connect_to(context.url, token, timeout_s=session.timeout_s)

    async def revoke(client: Client) -> None:
        if (token := (await client.users.whoami()).token) is not None:
            await client.tokens.revoke(token.id)

    try:
        session.run(revoke, connect=connect)
    except SwarmError as error:
        # UNAUTHENTICATED means that the session has already ended, which needs no warning.
        if error.code is not Code.UNAUTHENTICATED:
            session.warn(f"Warning: the session stays valid until it expires: {error.message}")
    ContextStore(session.environ).forget_login(context.name)
    session.echo("Logged out")


@click.command()
@_root_digest_option
@click.option(
    "--jwt-file",
    default="",
    metavar="FILE",
    help=f"File with the JWT, or - for standard input (default: ${JWT_VARIABLE}).",
)
@click.pass_obj
def exchange(session: Session, root_digest: str, jwt_file: str) -> None:
    """Exchange a CI job's JWT for a token that is valid for 15 minutes, and print it."""
    context = session.remote_context()
    if not isinstance(context, UserPortContext):
        raise usage_error(f"set {HOST_VARIABLE} to the managers' user port, or use a tcp:// context")
    jwt = read_text(session, "--jwt-file", jwt_file) if jwt_file else session.environ.get(JWT_VARIABLE, "").strip()
    if not jwt or not jwt.isascii():
        raise usage_error(f"give the job's JWT in {JWT_VARIABLE} or with --jwt-file")
    digest = _find_root_digest(session, context, root_digest)
    created = session.run(lambda client: client.sso.exchange(jwt), connect=lambda: _connect(session, context, digest))
    session.echo(created.text)
    session.warn(_summary(session, created))


def _stored_context(session: Session) -> UserPortContext:
    context = session.remote_context()
    if not isinstance(context, UserPortContext) or context.name == HOST_CONTEXT:
        raise precondition(
            "logging in requires a tcp:// context to store the session token in: run "
            f"`swarmpy context create NAME tcp://HOST` and `swarmpy context use NAME`, and unset {HOST_VARIABLE}"
        )
    return context


def _find_root_digest(session: Session, context: UserPortContext, given: str) -> str:
    digest = given or session.environ.get(ROOT_DIGEST_VARIABLE, "")
    if not digest and context.name != HOST_CONTEXT:
        digest = ContextStore(session.environ).root_digest(context.name)
    if not re.fullmatch(r"[0-9a-z]{50}", digest):
        raise usage_error(
            "--root-digest needs the 50 characters that identify the cluster; an admin gets them with "
            "`swarmpy sso ls --format '{{.RootDigest}}'`"
        )
    return digest


def _connect(session: Session, context: UserPortContext, root_digest: str) -> Client:
    from swarmpy.client import Client

    return Client.connect_to(context.url, root_digest=root_digest, timeout_s=session.timeout_s)


def _summary(session: Session, created: CreatedToken) -> str:
    token = created.token
    return f"Logged in as {token.name}: {format_grants(token.grants)}; expires {format_expiry(token, session.now())}"
