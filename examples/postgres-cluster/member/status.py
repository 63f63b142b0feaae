"""The member's HTTP server: the health check, the readiness check, and the state that other members ask for."""

import dataclasses
import json
import threading
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from member import files, layout, web
from member.rules import MemberState


def patroni_status() -> Any:
    """Return what Patroni reports about this member; empty if Patroni does not respond."""
    try:
        return web.request("127.0.0.1", layout.PATRONI_PORT, "/patroni")[1]
    except OSError:
        return {}


def why_not_ready(status: Mapping[str, Any]) -> str:
    """Return why a member with this status from Patroni is not ready; empty if it is."""
    if status.get("state") != "running":
        return f"PostgreSQL is not running ({status.get('state', 'waiting for the other members')})"
    if status.get("role") == "primary":
        has_standby = any(row.get("sync_state") in ("quorum", "sync") for row in status.get("replication", ()))
        return "" if has_standby else "the primary cannot commit, because no standby follows it"
    if status.get("replication_state") != "streaming":
        return "this standby does not follow a primary"
    return "" if status.get("quorum_standby") else "this standby is catching up, and cannot take over yet"


def why_not_alive() -> str:
    try:
        code, _ = web.request("127.0.0.1", layout.PATRONI_PORT, "/liveness", timeout_s=8.0)
    except ConnectionRefusedError:
        return ""  # Patroni listens only once etcd has a quorum, and a restart would not help with that
    except OSError:
        return "Patroni does not respond"
    return "" if code == 200 else "Patroni hangs"


def member_states() -> list[MemberState | None]:
    """Return the state of every member, or None for one that does not respond."""

    def ask(peer: str) -> MemberState | None:
        try:
            state = web.call(layout.host(peer), layout.STATUS_PORT, "/state")
        except OSError:
            return None
        return MemberState(state["has_joined"], state["has_database"])

    return [_own_state(), *map(ask, layout.peers())]


def serve() -> None:
    server = ThreadingHTTPServer(("", layout.STATUS_PORT), _Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def _own_state() -> MemberState:
    return MemberState(layout.JOINED.exists(), files.has_database())


class _Handler(BaseHTTPRequestHandler):
    timeout = 10

    def do_GET(self) -> None:
        if self.path == "/state":
            self._respond(200, body=json.dumps(dataclasses.asdict(_own_state())).encode())
        elif self.path in ("/alive", "/ready"):
            problem = why_not_alive() if self.path == "/alive" else why_not_ready(patroni_status())
            self._respond(503 if problem else 200, problem or None)
        else:
            self._respond(404)

    def log_message(self, *args: object) -> None:
        """Do not log the checks."""

    def _respond(self, code: int, reason: str | None = None, body: bytes = b"") -> None:
        """The node shows `reason` as the output of a failed check."""
        self.send_response(code, reason)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
