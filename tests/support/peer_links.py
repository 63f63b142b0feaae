"""A simulated network for the failure detector: seeded loss, delay, interruptions and stalls of the probing node."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable
from dataclasses import dataclass, field

from swarmpy.worker.network.peers.detector import FailureDetector

TIMER_LAG_S = 0.001


@dataclass(frozen=True)
class Links:
    """The links to all peers.

    Attributes:
        loss: the share of packets that is lost in each direction.
        round_trip_s: gives the round trip of a probe that is sent at a time. `jitter_s` at most is added.
        is_cut: whether the link to a peer loses everything at a time.
        stall_s: gives the time by which the probing node is late for a step.
        is_idle: whether a peer gets no traffic at a time.
    """

    loss: float = 0.0
    round_trip_s: Callable[[float], float] = lambda _: 0.0005
    jitter_s: float = 0.0
    is_cut: Callable[[str, float], bool] = lambda _peer, _now_s: False
    stall_s: Callable[[random.Random], float] = lambda _: 0.0
    is_idle: Callable[[str, float], bool] = lambda _peer, _now_s: False


@dataclass
class Outcome:
    """The time and the peer of each drop and each return, and the number of probes."""

    drops: list[tuple[float, str]] = field(default_factory=list)
    returns: list[tuple[float, str]] = field(default_factory=list)
    probes: int = 0


def simulate(links: Links, duration_s: float, *, peers: int = 1, seed: int = 1, must_answer: bool = True) -> Outcome:
    """Run a detector from time 0. The peers are named `p0`, `p1` and so on."""
    rng, detector, outcome = random.Random(seed), FailureDetector(0.0), Outcome()
    series = {f"p{number}": 0 for number in range(peers)}  # as in the prober, only the latest series is listened to
    for peer in series:
        detector.add(peer, must_answer=must_answer)
    in_flight: list[tuple[float, str, int, int]] = []
    delivered = (1 - links.loss) ** 2
    while (now_s := detector.next_step_s + TIMER_LAG_S + links.stall_s(rng)) < duration_s:
        answers: dict[str, int] = {}
        while in_flight and in_flight[0][0] <= now_s:
            _, peer, number, attempt = heapq.heappop(in_flight)
            if number == series[peer]:
                answers[peer] = min(attempt, answers.get(peer, attempt))
        for peer in answers:
            series[peer] += 1
        if now_s >= detector.next_round_s:
            detector.idle = frozenset(peer for peer in series if links.is_idle(peer, now_s))
        before = detector.unreachable
        for peer, attempt in detector.step(now_s, answers):
            outcome.probes += 1
            series[peer] += attempt == 0
            if rng.random() < delivered and not links.is_cut(peer, now_s):
                arrival_s = now_s + links.round_trip_s(now_s) + rng.random() * links.jitter_s
                heapq.heappush(in_flight, (arrival_s, peer, series[peer], attempt))
        if detector.unreachable is not before:
            outcome.drops += [(now_s, peer) for peer in sorted(detector.unreachable - before)]
            outcome.returns += [(now_s, peer) for peer in sorted(before - detector.unreachable)]
    return outcome
