"""The failure detector, which decides from probe results which peers are unreachable. Pure.

A peer that is in use gets one probe a round. If the answer is overdue, a quick series of retries follows, and the peer
is *silent* only when none of them is answered. One lost packet therefore costs one more probe, and a verdict needs 13
losses in a row. On a LAN, for a peer that fails just after it has answered:

    0.000  a probe is answered, and the peer fails
    0.300  the next round's probe
    0.350  it is overdue: the first of 12 retries, 25 ms apart
    0.675  the last retry is overdue: the peer is silent, and is dropped

*Idle* peers, to which this node sends no traffic, take turns, four in each round. The first packet to an idle peer puts
it in use, so if it is dead, the timeline above starts with that packet. A peer does not wait for its turn while there
is doubt about it. After a drop, that applies to all peers, because a switch or a site fails as a whole.

Three rules keep a bad link from flapping:

- The retries are spread over twice the longest recent interruption of that link, up to 3 s.
- A dropped peer returns only after a hold-down without silence, which doubles if it is dropped again soon.
- After a stall of this node, the retries start again.

A rebooted peer's kernel answers before its worker can report that its tasks are gone. So after a silence that a reboot
could explain, the peer stays dropped for up to 10 s, until the managers report it as down or rebooted. This does not
apply if another peer is lost too: the network is then the likelier cause, and a peer that answers is the better choice.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from swarmpy.model.networking.ping import LOSSY_FROM, PeerFault

STEP_S: Final = 0.025
"""How often responses are collected while probes are outstanding. This is also the resolution of round-trip times."""
ROUND_S: Final = 0.3
IDLE_PER_ROUND: Final = 4
"""How many idle peers are tested in a round. All idle peers together cost as much as this many that are in use."""
MAX_PROBES_PER_S: Final = 500
"""The probe rate limit, which bounds CPU time. With more than 150 peers in use, a round takes longer."""
RETRIES: Final = 12
"""With 10 % loss in each direction, a probe and all its retries are lost once in two billion times."""
SILENT_INTERVAL_S: Final = 0.85
"""The timeout of each probe to a peer that has stopped responding."""
MAX_TOLERANCE_S: Final = 3.0
TOLERANCE_HALF_LIFE_S: Final = 300.0
MIN_HOLD_DOWN_S: Final = 1.0
MAX_HOLD_DOWN_S: Final = 60.0
MIN_REBOOT_S: Final = 6.0
REBOOT_HOLD_DOWN_S: Final = 10.0
STABLE_AFTER_S: Final = 120.0
"""Once a recovered peer has stayed reachable this long, the delay before it is trusted again resets to the minimum."""
STALL_S: Final = 0.25
"""The detector assumes that its own node was stalled if a step runs more than this many seconds late."""
LOSS_ROUNDS: Final = 50
"""About how many recent rounds the estimate of a path's packet loss covers."""
MAX_LOSSY_SILENCE_S: Final = 10.0
"""Heavy packet loss causes short silences. After a longer one, the path is broken rather than lossy."""

Probe = tuple[str, int]
"""A node ID and an attempt number.

Attempt 0 is the first probe of a round, and replaces the node's outstanding probes. Higher numbers are retries, which
are sent in addition to the outstanding probes.
"""


@dataclass(slots=True)
class _Peer:
    """The state of one peer. Times are monotonic.

    Attributes:
        must_answer: silence is conclusive, because the peer has answered before or no firewall can be in the way.
        is_in_doubt: the peer is new, lossy or unreachable, or has not answered since a report or another peer's drop.
        sent_at_s: when each attempt of the latest series was sent.
        silent_since_s: when the first unanswered probe of a silent peer was sent.
        is_reported: since the peer's last answer, the managers have reported it as down or rebooted.
        is_lost_alone: when this peer became unreachable, the managers had already reported every other unreachable
            peer, and no peer has become unreachable since.
        report_due_s: until when a peer that may have rebooted stays marked unreachable, awaiting the managers' report.
        tolerance_s: the time over which retries are spread, as of `tolerance_at_s`. It decays.
        returns_at_s: when a peer that answers again may count as reachable; None while the peer is silent.
        loss: the moving average of the rounds in which only a retry was answered.
        lossy_since_s: when `loss` reached `LOSSY_FROM`; None again once it is below half of that.
    """

    must_answer: bool
    has_answered: bool = False
    is_in_doubt: bool = True
    round_trip_s: float = STEP_S
    sent_at_s: list[float] = field(default_factory=list)
    silent_since_s: float | None = None
    is_reported: bool = False
    is_lost_alone: bool = False
    report_due_s: float = -math.inf
    tolerance_s: float = 0.0
    tolerance_at_s: float = 0.0
    hold_down_s: float = MIN_HOLD_DOWN_S
    returns_at_s: float | None = None
    loss: float = 0.0
    lossy_since_s: float | None = None

    @property
    def retries(self) -> int:
        return len(self.sent_at_s) - 1

    def tolerance(self, now_s: float) -> float:
        if not self.has_answered:  # the round trip is unknown, and WireGuard may need a handshake
            return MAX_TOLERANCE_S
        decay: float = 0.5 ** ((now_s - self.tolerance_at_s) / TOLERANCE_HALF_LIFE_S)
        return self.tolerance_s * decay

    def may_have_rebooted_unnoticed(self, now_s: float) -> bool:
        if self.silent_since_s is None or self.is_reported or not self.has_answered:
            return False
        return now_s - self.silent_since_s >= MIN_REBOOT_S

    def learn_loss(self, now_s: float, *, is_lost: bool) -> None:
        self.loss += (is_lost - self.loss) / LOSS_ROUNDS
        if self.loss < LOSSY_FROM / 2:
            self.lossy_since_s = None
        elif self.loss >= LOSSY_FROM and self.lossy_since_s is None:
            self.lossy_since_s = now_s

    def learn_interruption(self, length_s: float, now_s: float) -> None:
        """Spread the peer's future retries widely enough to outlast an interruption of `length_s`.

        An interruption of `MAX_TOLERANCE_S` or longer is a real outage, and is ignored.
        """
        if self.has_answered and self.tolerance(now_s) / 2 < length_s < MAX_TOLERANCE_S:
            self.tolerance_s, self.tolerance_at_s = min(2 * length_s, MAX_TOLERANCE_S), now_s


class FailureDetector:
    """Decides which peers are `unreachable`. Call `step` at `next_step_s`, and send the probes that it returns.

    Before a step at or after `next_round_s`, set `idle` to the peers that get no traffic.
    """

    def __init__(self, now_s: float) -> None:
        self.unreachable: frozenset[str] = frozenset()
        self.next_step_s = now_s
        self.next_round_s = now_s
        self.idle: frozenset[str] = frozenset()
        self._rounds = 0
        self._peers: dict[str, _Peer] = {}
        self._awaited: dict[str, _Peer] = {}  # peers with a probe outstanding that do not count as silent yet

    def add(self, node_id: str, *, must_answer: bool) -> None:
        """Start probing a peer. Without `must_answer`, the peer can be unreachable only after a first response."""
        self._peers[node_id] = _Peer(must_answer)

    def remove(self, node_id: str) -> None:
        del self._peers[node_id]
        self._awaited.pop(node_id, None)
        self.unreachable -= {node_id}

    def record_report(self, node_id: str, now_s: float) -> None:
        """Record that the managers know that a peer is down or has rebooted. They withdraw its tasks a moment later."""
        peer = self._peers[node_id]
        peer.is_reported, peer.report_due_s = True, min(peer.report_due_s, now_s + MIN_HOLD_DOWN_S)
        peer.is_in_doubt = True

    def abandon_probes(self, node_id: str) -> None:
        """Stop waiting for the peer's outstanding probes. Call this if a probe could not be sent."""
        self._awaited.pop(node_id, None)

    def silent_peers(self) -> Iterator[tuple[str, float]]:
        """Yield each peer that does not answer probes, and the time of its first unanswered probe."""
        for node_id, peer in self._peers.items():
            if peer.silent_since_s is not None:
                yield node_id, peer.silent_since_s

    def lossy_peers(self, now_s: float) -> Iterator[PeerFault]:
        for node_id, peer in self._peers.items():
            is_broken = peer.silent_since_s is not None and now_s - peer.silent_since_s > MAX_LOSSY_SILENCE_S
            if peer.lossy_since_s is not None and not is_broken:
                yield PeerFault(node_id, now_s - peer.lossy_since_s, loss=peer.loss)

    def step(self, now_s: float, answers: Mapping[str, int]) -> list[Probe]:
        """Take in the answers since the last step, and return the probes to send now.

        Args:
            answers: by node ID, the earliest attempt that was answered.
        """
        due_s = min(now_s, self.next_step_s)  # a late step must not count as network latency
        for node_id, attempt in answers.items():
            self._on_answer(node_id, attempt, due_s)
        if now_s - due_s > STALL_S:
            for peer in self._awaited.values():
                peer.sent_at_s = [now_s]
        probes = self._retry(now_s)
        if now_s >= self.next_round_s:
            probes += self._start_round(now_s)
        self.next_step_s = min(now_s + STEP_S, self.next_round_s) if self._awaited else self.next_round_s
        return probes

    def _on_answer(self, node_id: str, attempt: int, now_s: float) -> None:
        peer = self._peers[node_id]
        self._awaited.pop(node_id, None)
        if peer.may_have_rebooted_unnoticed(now_s):
            peer.report_due_s = now_s + REBOOT_HOLD_DOWN_S
        peer.is_reported = False
        peer.learn_loss(now_s, is_lost=attempt > 0)
        if peer.silent_since_s is not None:
            peer.learn_interruption(now_s - peer.silent_since_s, now_s)
            peer.silent_since_s = None
        elif peer.retries:
            peer.learn_interruption(now_s - peer.sent_at_s[0] - peer.round_trip_s, now_s)
        if attempt <= peer.retries:  # otherwise the probe was sent before this node stalled
            sample_s = now_s - peer.sent_at_s[attempt]
            peer.round_trip_s = max(sample_s, (peer.round_trip_s + sample_s) / 2, STEP_S)  # the estimate falls slowly
        peer.has_answered = peer.must_answer = True
        if node_id in self.unreachable:
            if peer.returns_at_s is None:
                peer.returns_at_s = now_s + peer.hold_down_s
            elif now_s >= peer.returns_at_s and (now_s >= peer.report_due_s or not peer.is_lost_alone):
                self.unreachable -= {node_id}
        peer.is_in_doubt = node_id in self.unreachable or peer.lossy_since_s is not None

    def _retry(self, now_s: float) -> list[Probe]:
        probes: list[Probe] = []
        for node_id, peer in list(self._awaited.items()):
            waited_s = now_s - peer.sent_at_s[-1]
            is_overdue = waited_s > 1.25 * peer.round_trip_s + STEP_S / 2
            if peer.retries == RETRIES:
                if is_overdue:
                    self._on_silence(node_id, peer, now_s)
                continue
            is_due = waited_s >= peer.tolerance(now_s) / RETRIES if peer.retries else is_overdue
            if is_due:
                peer.sent_at_s.append(now_s)
                probes.append((node_id, peer.retries))
        return probes

    def _on_silence(self, node_id: str, peer: _Peer, now_s: float) -> None:
        del self._awaited[node_id]
        peer.silent_since_s = peer.sent_at_s[0]
        if peer.must_answer and node_id not in self.unreachable:
            others = [self._peers[other_id] for other_id in self.unreachable]
            peer.is_lost_alone = all(other.is_reported for other in others)
            for other in others:
                other.is_lost_alone = False
            self.unreachable |= {node_id}
            for other in self._peers.values():
                other.is_in_doubt = True
            is_flapping = peer.returns_at_s is not None and now_s - peer.returns_at_s < STABLE_AFTER_S
            peer.hold_down_s = min(2 * peer.hold_down_s, MAX_HOLD_DOWN_S) if is_flapping else MIN_HOLD_DOWN_S
        peer.returns_at_s = None

    def _start_round(self, now_s: float) -> list[Probe]:
        self._rounds += 1
        turns = math.ceil(len(self._peers) / IDLE_PER_ROUND)
        due = [
            (node_id, peer)
            for number, (node_id, peer) in enumerate(self._peers.items(), self._rounds)
            if number % turns == 0 or peer.is_in_doubt or node_id not in self.idle
        ]
        self.next_round_s = now_s + max(ROUND_S, len(due) / MAX_PROBES_PER_S)
        probes: list[Probe] = []
        for node_id, peer in due:
            if peer.silent_since_s is None:
                if node_id in self._awaited:
                    continue
                self._awaited[node_id] = peer
            elif now_s - peer.sent_at_s[-1] < SILENT_INTERVAL_S:
                continue
            peer.sent_at_s = [now_s]
            probes.append((node_id, 0))
        return probes
