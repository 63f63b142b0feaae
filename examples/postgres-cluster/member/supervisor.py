"""The life of a member: it joins etcd, starts Patroni, and watches both until it is stopped."""

import json
import logging
import os
import secrets
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping
from typing import TypeVar

from member import config, etcd, files, layout, postgres, rules, status, web
from member.rules import EtcdStart

T = TypeVar("T")
log = logging.getLogger("member")

_POLL_S = 1.0


class Supervisor:
    """`settings` are PostgreSQL's, from the service's command."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        self._settings = settings
        self._setup = json.dumps([os.environ.get("POSTGRES_IMAGE"), config.superuser(), dict(settings)])
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._is_stopping = False
        self._last_report = ""

    def run(self) -> None:
        """Run until a stop signal arrives or a process exits. Both end in SystemExit."""
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._request_stop)
        status.serve()
        try:
            address = self._retry("its own address", lambda: socket.gethostbyname(layout.host(layout.own_name())))
            start = EtcdStart.JOIN if etcd.has_data() else self._retry("the other members", _prepare_etcd)
            self._start(etcd.command(address, start))
            password = self._retry("a quorum of etcd", self._publish_config)
            files.mark(layout.JOINED)
            if layout.own_name() == layout.MEMBERS[0] and self._retry("the other members", _needs_new_database):
                self._create_database()
            if self._retry("a quorum of etcd", _has_foreign_database):
                self._rebuild("this member's database is damaged or from another cluster")
            layout.PATRONI_CONFIG.touch(0o600)
            layout.PATRONI_CONFIG.write_text(json.dumps(config.local(address, password, self._settings)))
            self._start_patroni()
            self._watch(password)
        finally:
            # A primary's Patroni hands over by releasing its lock once the standbys have all writes. That needs etcd.
            self._stop("patroni")
            self._stop("etcd")

    def _request_stop(self, *_: object) -> None:
        self._is_stopping = True

    def _publish_config(self) -> str:
        """Store the shared configuration, and return the members' password.

        Patroni would store its configuration only after the first promotion, which would then not be synchronous.
        A member replaces it only if its own settings have changed, since an update may not have reached it yet.
        """
        shared = json.dumps(config.shared(self._settings))
        has_changed = files.recorded(layout.PUBLISHED) not in ("", shared)
        (etcd.put if has_changed else etcd.put_if_missing)(config.SHARED_CONFIG_KEY, shared)
        files.record(layout.PUBLISHED, shared)
        etcd.put_if_missing(config.PASSWORD_KEY, secrets.token_hex())
        return etcd.get(config.PASSWORD_KEY) or ""

    def _create_database(self) -> None:
        """Have the official image create the database and run the init scripts. A failed attempt leaves nothing."""
        log.info("no member has a database, so this member creates one")
        options = [f"--{name}={value}" for name, value in self._settings.items()]
        with files.new_database() as path:
            command = ["docker-ensure-initdb.sh", "postgres", *options]
            if subprocess.run(command, env={**os.environ, "PGDATA": str(path)}, check=False).returncode:
                raise SystemExit("the database could not be created; the lines above say why")

    def _watch(self, password: str) -> None:
        progress, has_set_passwords = rules.StandbyProgress(time.monotonic()), False
        while True:
            self._pause()
            current = status.patroni_status()
            self._report(status.why_not_ready(current) or f"ready, as the {current['role']}")
            is_primary = current.get("role") == "primary" and current.get("state") == "running"
            if is_primary and not has_set_passwords:
                has_set_passwords = _set_passwords(password)
            elif current.get("role") == "replica":
                has_set_passwords = False
            if is_primary or current.get("replication_state") == "streaming":
                layout.REBUILDING.unlink(missing_ok=True)
                files.record(layout.LAST_SETUP, self._setup)
                progress.reset(time.monotonic())
            elif not files.has_database() or postgres.is_being_repaired() or not _reaches_primary(password):
                progress.reset(time.monotonic())
            elif progress.is_stranded(time.monotonic(), postgres.replayed_segment()):
                if files.recorded(layout.LAST_SETUP) == self._setup or postgres.accepts_login():
                    self._rebuild("this standby cannot catch up")
                    self._start_patroni()
                else:  # a new copy of the data would probably fail in the same way
                    log.error("PostgreSQL has never worked with this command, POSTGRES_USER and POSTGRES_IMAGE")
                progress = rules.StandbyProgress(time.monotonic())

    def _rebuild(self, reason: str) -> None:
        """Stop Patroni and set the database aside, so that Patroni copies the primary's when it starts again."""
        if layout.REBUILDING.exists():
            log.error("%s even after a rebuild, so it is not rebuilt again", reason)
        elif not files.has_space_for_copy():
            log.error("%s, and its disk has no space to rebuild it beside the old data", reason)
        else:
            self._stop("patroni")
            files.mark(layout.REBUILDING)
            log.warning("%s, so it is rebuilt; its old data is in %s", reason, files.set_database_aside())

    def _start_patroni(self) -> None:
        if "patroni" not in self._processes:
            self._start(["patroni", str(layout.PATRONI_CONFIG)])

    def _start(self, command: list[str]) -> None:
        self._processes[command[0]] = subprocess.Popen(command, start_new_session=True)

    def _stop(self, program: str) -> None:
        """The wait ends at the latest when the node kills the task."""
        if process := self._processes.pop(program, None):
            process.terminate()
            process.wait()

    def _pause(self) -> None:
        """Wait for the next poll, and exit if the member must stop."""
        deadline_s = time.monotonic() + _POLL_S
        while time.monotonic() < deadline_s:
            if self._is_stopping:
                raise SystemExit(0)
            time.sleep(0.1)  # a primary's clients are waiting from the stop signal on
        for program, process in self._processes.items():
            if process.poll() is None:
                continue
            # A signal, such as that of the OOM killer, is no sign of damaged data.
            if program == "etcd" and process.returncode > 0 and layout.ETCD.exists() and _have_peers_a_quorum():
                log.warning("etcd has failed, so it will join the other members again without its data")
                files.set_etcd_aside()
            raise SystemExit(f"{program} has exited with status {process.returncode}")

    def _retry(self, awaited: str, step: Callable[[], T]) -> T:
        while True:
            try:
                return step()
            except OSError as error:
                self._report(f"waiting for {awaited}: {error}")
            self._pause()

    def _report(self, text: str) -> None:
        if text != self._last_report:
            log.info("%s", text)
        self._last_report = text


def _set_passwords(password: str) -> bool:
    try:
        postgres.set_passwords(password)
    except OSError as error:
        log.warning("could not set the passwords: %s", error)
        return False
    return True


def _prepare_etcd() -> EtcdStart:
    """Return how this member, which has no etcd data, starts. Raise OSError if it cannot start yet."""
    start = rules.choose_etcd_start(status.member_states())
    if start is EtcdStart.WAIT:
        raise OSError("a new cluster forms only when all three members run")
    if start is EtcdStart.JOIN:
        if not (hosts := [host for host in map(layout.host, layout.peers()) if _has_quorum(host)]):
            raise OSError("they have no quorum; if two members have lost their data, restore a backup")
        etcd.make_room(hosts[0])
    log.info("this member has no etcd data, and starts as part of the %s cluster", start.value)
    return start


def _needs_new_database() -> bool:
    is_needed = etcd.get(config.INITIALIZED_KEY) is None and rules.needs_new_database(status.member_states())
    if is_needed is None:
        raise OSError("a member that does not respond may have a database")
    return is_needed


def _has_foreign_database() -> bool:
    expected, found = etcd.get(config.INITIALIZED_KEY), postgres.system_id()
    return bool(expected and found) and found != expected


def _has_quorum(host: str) -> bool:
    try:
        etcd.members(host)
    except OSError:
        return False
    return True


def _have_peers_a_quorum() -> bool:
    return all(_has_quorum(layout.host(peer)) for peer in layout.peers())


def _reaches_primary(password: str) -> bool:
    """Return whether another member is the primary, and could be copied."""
    try:
        members = web.call("127.0.0.1", layout.PATRONI_PORT, "/cluster")["members"]
        leaders = [row for row in members if row["role"] == "leader" and row["name"] != layout.own_name()]
        return any(postgres.is_primary(leader["host"], password) for leader in leaders)
    except OSError:
        return False
