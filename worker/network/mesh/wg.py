"""Calls to `wg`, which configures both the kernel's module and wireguard-go. They block, and raise `SwarmError`.

The private key is passed only on standard input and output.
"""

from __future__ import annotations

import subprocess
from collections.abc import Mapping
from typing import Final

from swarmpy.errors import precondition
from swarmpy.worker.network.mesh import wg_config
from swarmpy.worker.network.mesh.support import NO_WG
from swarmpy.worker.network.mesh.wg_config import DeviceConfig, PeerStatus

_TIMEOUT_S: Final = 10.0


def new_private_key() -> str:
    return _run("genkey").strip()


def public_key(private_key: str) -> str:
    return _run("pubkey", stdin=private_key).strip()


def show(device: str) -> tuple[DeviceConfig, dict[str, PeerStatus]]:
    """Return a device's settings, and each peer's status by public key."""
    return wg_config.parse_dump(_run("show", device, "dump"))


def sync(device: str, config: DeviceConfig, endpoints: Mapping[str, str]) -> None:
    """Apply settings, and the given endpoints. The sessions of existing peers continue."""
    _run("syncconf", device, "/dev/stdin", stdin=wg_config.render(config, endpoints))


def reset_peers(device: str, config: DeviceConfig, endpoints: Mapping[str, str]) -> None:
    """Discard the sessions of the peers in `endpoints`, so that the next packet to each starts a handshake there.

    This uses `wg set`, because `wg syncconf` makes wireguard-go reopen its socket and so drop other peers' packets.
    """
    _run("set", device, *wg_config.reset_arguments(config, endpoints))


def _run(command: str, *arguments: str, stdin: str = "") -> str:
    try:
        done = subprocess.run(
            ["wg", command, *arguments], input=stdin, capture_output=True, text=True, timeout=_TIMEOUT_S, check=False
        )
    except FileNotFoundError:
        raise precondition(NO_WG) from None
    except OSError as error:
        raise precondition(f"cannot run `wg {command}`: {error.strerror}") from None
    except subprocess.TimeoutExpired:  # not chained, because the exception holds the command's output
        raise precondition(f"`wg {command}` did not finish within {_TIMEOUT_S:g} s") from None
    if done.returncode:
        raise precondition(f"`wg {command}` failed: {' '.join(done.stderr.split())}")
    return done.stdout
