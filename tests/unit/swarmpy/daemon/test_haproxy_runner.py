"""The steps of replacing HAProxy, with fake processes."""

import itertools

import pytest

from swarmpy.daemon import haproxy
from swarmpy.daemon.haproxy_runner import HaproxyRunner
from swarmpy.linux.json_request import Request, RequestError


class FakeChild:
    pids = itertools.count(100)

    def __init__(self, name, argv):
        self.name, self.argv, self.pid = name, argv, next(self.pids)
        self.alive, self.restarts, self.failure_reason = False, 0, "exit status 1"

    def set_command(self, argv):
        self.restarts += self.alive and argv != self.argv
        self.argv = argv

    def ensure_running(self):
        self.alive = True

    start_once = ensure_running

    def stop(self):
        self.alive = False

    def rename(self, name, argv):
        self.name, self.argv = name, argv

    def send_signal(self, _signum): ...

    def disable_restart(self): ...


class Replacement:
    """A running HAProxy, and a successor that awaits its promotion."""

    def __init__(self, directory):
        self.config, self.kill_delays_s = directory / "haproxy.cfg", []
        self.config.write_text("old")
        (files := directory / haproxy.SUCCESSOR_DIRECTORY).mkdir()
        for name, text in {"haproxy.cfg": "loaded", f"haproxy.cfg{haproxy.STAGED_SUFFIX}": "new", "a.s": ""}.items():
            (files / name).write_text(text)
        self.runner = HaproxyRunner("haproxy", str(self.config), FakeChild, self, lambda: 0.0)
        self.runner.sync()
        self.step("start", sockets="../api.sock")
        self.old, self.successor = self.runner.children

    def call_later(self, delay_s, _callback):
        self.kill_delays_s.append(delay_s)

    def step(self, step, **fields):
        self.runner.handle(Request({"op": "replace_haproxy", "step": step, **fields}, lambda *_: None, lambda: None))


@pytest.fixture
def replacement(tmp_path):
    return Replacement(tmp_path)


def test_the_promotion_installs_the_configuration_and_restarts_nothing(replacement):
    replacement.step("promote", admin_socket="a.s")
    replacement.runner.sync()
    assert replacement.runner.current is replacement.successor
    assert (replacement.config.read_text(), replacement.successor.restarts) == ("new", 0)


def test_a_failed_promotion_keeps_the_old_configuration(replacement):
    replacement.successor.stop()
    with pytest.raises(RequestError, match="has exited"):
        replacement.step("promote", admin_socket="a.s")
    replacement.runner.sync()
    assert (replacement.config.read_text(), replacement.old.restarts) == ("old", 0)


def test_the_successor_of_a_dead_worker_may_finish_its_downloads(replacement):
    replacement.step("start", sockets="../api.sock")
    assert replacement.kill_delays_s == [haproxy.FINISH_LIMIT_S]


def test_a_successor_that_does_not_respond_is_ended_soon(replacement):
    replacement.step("abandon", error="it did not respond")
    assert replacement.kill_delays_s == [10]
