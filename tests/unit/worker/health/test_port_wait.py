"""How long a task without checks waits for listeners on its target ports."""

from __future__ import annotations

import pytest

from swarmpy.model.networking.endpoints import LISTEN_TIMEOUT_S, PortHistory, TargetPort, Transport
from swarmpy.worker.health.port_wait import (
    DEFAULT_WAIT_S,
    READY_INTERVAL_S,
    SERVED_SHORT_WAIT_S,
    SHORT_WAIT_S,
    STARTING_INTERVAL_S,
    ListeningPortTracker,
)

HTTP, HTTPS, DNS = TargetPort(80), TargetPort(443), TargetPort(53, Transport.UDP)
FIRST_TASK = PortHistory()


def ready_after(ports, listening, history):
    """Return the second in which the task becomes ready; None if it does not within an hour."""
    wait = ListeningPortTracker(ports, ports, 0.0, ready=False)
    for now_s in range(3600):
        wait.record(listening, history, now_s)
        if wait.ready:
            return now_s
    return None


@pytest.mark.parametrize(
    ("ports", "listening", "history", "expected_s"),
    [
        ((HTTP, DNS), (HTTP, DNS), FIRST_TASK, 0),
        ((HTTP,), (), FIRST_TASK, DEFAULT_WAIT_S),
        ((HTTP, HTTPS), (HTTP,), FIRST_TASK, SHORT_WAIT_S),
        ((DNS,), (), FIRST_TASK, SHORT_WAIT_S),
        ((HTTP,), (), PortHistory(unused=(HTTP,)), SHORT_WAIT_S),
        ((HTTP, HTTPS), (), PortHistory(unused=(HTTPS,)), DEFAULT_WAIT_S),
        ((HTTP,), (), PortHistory(served=(HTTP,)), LISTEN_TIMEOUT_S),
        ((HTTP, HTTPS), (HTTP,), PortHistory(served=(HTTP, HTTPS)), SERVED_SHORT_WAIT_S),
        ((HTTP, HTTPS), (HTTP,), PortHistory(served=(HTTP,), unused=(HTTPS,)), SHORT_WAIT_S),
        ((DNS,), (), PortHistory(served=(DNS,)), SERVED_SHORT_WAIT_S),
        ((HTTP,), (), None, None),
        ((HTTP, HTTPS), (HTTP,), None, SHORT_WAIT_S),
    ],
)
def test_wait_depends_on_what_the_predecessor_served(ports, listening, history, expected_s):
    assert ready_after(ports, listening, history) == expected_s


def test_probes_slow_down_with_time_and_with_the_number_of_ports():
    def final_delay_s(count, *, ready):
        ports = [TargetPort(number) for number in range(count)]
        wait = ListeningPortTracker(ports, ports, 0.0, ready=ready)
        return [wait.next_delay_s() for _ in range(20)][-1]

    assert final_delay_s(1, ready=False) == STARTING_INTERVAL_S
    assert final_delay_s(1, ready=True) == READY_INTERVAL_S
    assert final_delay_s(320, ready=True) == 10 * READY_INTERVAL_S
