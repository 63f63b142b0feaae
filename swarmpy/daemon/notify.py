"""A minimal sd_notify(3) implementation for reporting service status to systemd."""

from __future__ import annotations

import os
import socket

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable


def notify(state: str) -> bool:
    """Send `state`, such as "READY=1", to `NOTIFY_SOCKET`; return whether it was delivered."""
    target = os.environ.get("NOTIFY_SOCKET", "")
    if target[:1] not in ("/", "@"):
        return False
    # A leading @ stands for the zero byte of an abstract socket.
    address = "\0" + target[1:] if target[0] == "@" else target
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sock:
        try:
            sock.sendto(state.encode(), socket.MSG_NOSIGNAL, address)
        except OSError:
            return False
    return True


class ReadinessNotifier:
    """Notifies systemd that the node is ready, the first time that the worker starts serving commands.

    If the worker exits before that, readiness is reported anyway, with the reason for the exit as the service's status.
    This way, neither the rest of the node nor the machine's boot is blocked.
    """

    def __init__(self, send: Callable[[str], object] = notify) -> None:
        self._send = send
        self._ready_sent = False
        self._error_status_sent = False

    def on_worker_ready(self) -> None:
        """Report that the worker is serving commands."""
        if not self._ready_sent:
            self._send("READY=1")
        elif self._error_status_sent:
            self._send("STATUS=")
        self._ready_sent, self._error_status_sent = True, False

    def on_worker_exit(self, reason: str) -> None:
        """If systemd has not been sent READY=1 yet, send it now, with a status that says why the worker exited."""
        if not self._ready_sent:
            self._send(f"READY=1\nSTATUS=no worker yet: {' '.join(reason.split())}")
            self._ready_sent = self._error_status_sent = True
