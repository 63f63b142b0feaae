"""Draws a soak's rounds from a seed. Pure.

Actions are dealt from a shuffled deck, so that even a short soak has most kinds. Every other round has a second step,
which starts while the first is running. So a third of all steps start during another:

    round 1   deploy
    round 2   move, and after 4 s a power cut of host 2 for 31 s
    round 3   a stalled disk on host 0 for 12 s
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from scripts.trial.production import Production

HOSTS: Final = 3
LASTING_HOST: Final = 0
"""The host that is never restarted, so that a leak in its processes has the whole soak to show."""
MIN_DURATION_S: Final = 3.0
MAX_DURATION_S: Final = 40.0
"""Faults last from less than the time after which a node is marked down to several times that."""


@dataclass(frozen=True)
class Action:
    """A kind of planned operation or of fault.

    Args:
        run: performs a step. It returns once it has repaired whatever it broke.
        cards: how many copies of the action are in the shuffled deck, which sets how often it is drawn.
        min_duration_s: roughly how long an operation takes at least. An overlapping step starts within that time.
        changes: what it changes. Operations that change the same thing do not overlap, since one would undo the other.
        stops_database: it interrupts the shop's single database, so requests that need the database may fail.
        runs_alone: it overlaps with no other step, because it adds a host or chooses its own.
        alarms: the conditions of `verdict.ALARMS` that it may cause for its host.
        restarts_containerd: its host may restart containerd.
    """

    name: str
    run: Callable[[Production, Step], Awaitable[None]]
    cards: int = 1
    is_fault: bool = False
    min_duration_s: float = 8.0
    changes: frozenset[str] = frozenset()
    stops_database: bool = False
    restarts_host: bool = False
    runs_alone: bool = False
    alarms: frozenset[str] = frozenset()
    restarts_containerd: bool = False


@dataclass(frozen=True)
class Step:
    """One operation or fault, which starts `delay_s` into its round.

    `host` is the index of the host that a fault hits, and `duration_s` is how long it lasts. An operation uses both as
    random inputs.
    """

    action: Action
    host: int
    duration_s: float
    delay_s: float = 0.0


Round = tuple[Step, ...]


def draw_rounds(seed: int, actions: Sequence[Action]) -> Iterator[Round]:
    """Yield rounds without end. A round has one step if no action can overlap with it."""
    rng = random.Random(seed)
    cards = [action for action in actions for _ in range(action.cards)]
    deck: list[Action] = []
    for has_two_steps in itertools.cycle((False, True)):
        # Keep a whole deck in reserve, so that it contains every action that could overlap with the first step.
        if len(deck) <= len(cards):
            deck += rng.sample(cards, len(cards))
        overlapping = [action for action in deck if not action.runs_alone] if has_two_steps else []
        deck.remove(chosen := (overlapping or deck)[0])
        first = _draw_step(rng, chosen)
        partner = next((action for action in overlapping[1:] if action.changes.isdisjoint(chosen.changes)), None)
        if partner:
            deck.remove(partner)
            yield first, _draw_step(rng, partner, during=first)
        else:
            yield (first,)


def _draw_step(rng: random.Random, action: Action, during: Step | None = None) -> Step:
    hosts = [host for host in range(HOSTS) if not (action.restarts_host and host == LASTING_HOST)]
    delay_s = 0.0
    if during and during.action.is_fault:
        delay_s = rng.uniform(0.0, during.duration_s - 1.0)
        hosts = [host for host in hosts if not (action.is_fault and host == during.host)]
    elif during:
        delay_s = rng.uniform(0.0, during.action.min_duration_s)
    return Step(action, rng.choice(hosts), rng.uniform(MIN_DURATION_S, MAX_DURATION_S), delay_s)


def command_host(steps: Round) -> int:
    """Return the host on which to run a round's commands: the first that none of its faults hits."""
    return min(set(range(HOSTS)) - {step.host for step in steps if step.action.is_fault})
