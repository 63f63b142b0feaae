"""`swarmpy swarm ca`: show or rotate the root CA certificate."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.session import Session
from swarmpy.errors import invalid, precondition
from swarmpy.parsing.data import read_data_file

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.root_progress import RootProgress

FLAGS: Final = (
    Flag("ca-cert", "FILE", "Path to your own PEM-encoded root CA certificate"),
    Flag("ca-key", "FILE", "Path to the PEM-encoded private key for --ca-cert"),
    Flag("cert-expiry", "DURATION", "Validity period of new node certificates (default: unchanged)"),
    Flag("disconnect-users", "", "Confirm that all users' tokens and bundles stop working with the old root"),
)
MAX_PEM_BYTES: Final = 64 * 1024
STALL_NOTICE_S: Final = 3.0
"""After this long without progress, list the nodes that have not rotated yet."""
_BACKGROUND_NOTE: Final = (
    "Operation continuing in background.\n"
    "Use `swarmpy node ls --format '{{.Hostname}} {{.TLSStatus}}'` to check progress."
)


@click.command()
@add_flags(FLAGS)
@json_option
@click.option(
    "--rotate", is_flag=True, help="Rotate the root CA; a new certificate is generated unless you provide one."
)
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the rotation to finish.")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
@unsupported_flags("external-ca=")
@click.pass_obj
def ca(session: Session, /, as_json: bool, rotate: bool, detach: bool, quiet: bool, **values: Any) -> None:
    """Show or rotate the root CA certificate."""
    flags = FlagValues(values, FLAGS)
    if not rotate:
        for flag in FLAGS:
            if flags.any(flag.name):
                raise invalid(f"`--{flag.name}` flag requires the `--rotate` flag to update the CA")
        certificate = session.run(_fetch_root_cert)
        if as_json:
            show_json(session, {"Certificate": certificate})
        else:
            session.echo(certificate)
        return
    if as_json:
        raise usage_error("--format cannot be combined with --rotate: rotate first, then show the certificate")
    if flags.any("ca-cert") != flags.any("ca-key"):
        given, other = ("ca-cert", "ca-key") if flags.any("ca-cert") else ("ca-key", "ca-cert")
        raise invalid(f"the --{given} flag requires that a --{other} flag be provided as well")
    cert_pem, key_pem = _read_pem(flags, "ca-cert"), _read_pem(flags, "ca-key")

    async def work(client: Client) -> str:
        expiry_s = flags.duration_s("cert-expiry") or 0.0
        disconnect_users = flags.enabled("disconnect-users")
        await client.cluster.rotate_root(
            cert_pem=cert_pem, key_pem=key_pem, node_cert_expiry_s=expiry_s, disconnect_users=disconnect_users
        )
        if disconnect_users:
            session.warn(
                "Warning: when the rotation has finished, run `swarmpy token ls` on a manager, revoke each token and "
                "bundle, and create new ones"
            )
        if detach:
            return ""
        with session.if_interrupted(_BACKGROUND_NOTE):
            await _wait_for_rotation(session, client, quiet=quiet)
        return "" if quiet else await _fetch_root_cert(client)

    if shown := session.run(work):
        session.echo(shown)


async def _fetch_root_cert(client: Client) -> str:
    trusted = (await client.cluster.get()).cluster.root_ca.cert_pem.strip()
    if not trusted:
        raise precondition("No CA information available")
    return trusted


def _read_pem(flags: FlagValues, name: str) -> str:
    file = flags.text(name)
    if file is None:
        return ""
    text = read_data_file(Path(file), MAX_PEM_BYTES).decode("ascii", "replace")
    if "-----BEGIN " not in text:
        raise invalid(f"{file} is not a PEM file: it has no -----BEGIN line")
    return text


async def _wait_for_rotation(session: Session, client: Client, *, quiet: bool) -> None:
    from swarmpy.client.root_progress import follow_root
    from swarmpy.util.clock import SystemClock

    clock = session.clock or SystemClock()
    lines = _RotationProgressPrinter(session, clock.monotonic)
    await follow_root(client, clock, (lambda _: None) if quiet else lines.show)


class _RotationProgressPrinter:
    """Prints CA rotation progress, one line per change. It takes only seconds, so terminals get no progress bars."""

    def __init__(self, session: Session, now_s: Any) -> None:
        self._session, self._now_s = session, now_s
        self._last_lines: dict[str, str] = {}
        self._last_progress_s = now_s()

    def show(self, progress: RootProgress) -> None:
        counts = (progress.certificates, progress.roots)
        self._print_if_changed("root", f"desired root digest: {progress.digest}")
        progressed = self._print_if_changed(
            "certificates", f"  rotated TLS certificates:  {counts[0]}/{progress.nodes} nodes"
        )
        progressed |= self._print_if_changed(
            "roots", f"  rotated CA certificates:   {counts[1]}/{progress.nodes} nodes"
        )
        if progressed:
            self._last_progress_s = self._now_s()
        elif not progress.is_done and self._now_s() - self._last_progress_s >= STALL_NOTICE_S:
            self._print_if_changed("behind", f"  waiting for nodes:         {', '.join(progress.behind)}")

    def _print_if_changed(self, key: str, text: str) -> bool:
        """Print a line unless it repeats the last one for `key`. Return whether it was printed."""
        if self._last_lines.get(key) == text:
            return False
        self._last_lines[key] = text
        self._session.echo(text)
        self._session.out.flush()
        return True
