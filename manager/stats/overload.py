"""Detects from its usage history whether a service is failing its requests. Pure.

An overloaded service returns errors, or lets its requests queue up. Some services always have a few errors or many open
connections, so both are compared with the service's own past. Two history points in a row must show a failure. This
ignores a single burst, and the errors that ended when the load balancers stopped using a lost node.

Connections that the kernel forwards are not counted, so a service that has only those is never failing.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import fmean
from typing import Final

from swarmpy.model.reports.stats import StatsPoint, Usage

LOOKBACK_S: Final = 900.0
"""How much usage history is needed to decide whether a service is failing."""
BASELINE_AGE_S: Final = 60.0
"""Points at least this old count as the service's normal state. The managers notice an outage sooner than that."""
MIN_ERRORS_PER_S: Final = 0.3
"""The lowest error rate that counts as failing. It amounts to more than one error per stats report."""
MIN_ERROR_RATIO: Final = 0.05
MAX_NORMAL_ERROR_RATIO: Final = 0.1
"""The highest error ratio that is accepted as a service's normal level.

The normal level comes from the history, and a new leader's history may start during an outage.
"""
MIN_QUEUED: Final = 10
MAX_QUEUE_S: Final = 1.0
_POINTS_IN_A_ROW: Final = 2
_MARGIN: Final = 2.0  # the factor by which normal values may vary


def is_failing(history: Sequence[StatsPoint]) -> bool:
    """Return whether the latest points of a service's history show errors or queued requests.

    `history` is ordered oldest first.
    """
    if len(history) < _POINTS_IN_A_ROW:
        return False
    baseline = [point.usage for point in history if point.at <= history[-1].at - BASELINE_AGE_S] or [history[0].usage]
    latest = [point.usage for point in history[-_POINTS_IN_A_ROW:]]
    normal_ratio = min(_error_ratio(baseline), MAX_NORMAL_ERROR_RATIO)
    normal_open = fmean(usage.connections or 0.0 for usage in baseline)
    return all(_has_errors(usage, normal_ratio) or _has_queue(usage, normal_open) for usage in latest)


def _has_errors(usage: Usage, normal_ratio: float) -> bool:
    if (usage.errors_per_s or 0.0) < MIN_ERRORS_PER_S:
        return False
    return _error_ratio([usage]) >= MIN_ERROR_RATIO + _MARGIN * normal_ratio


def _has_queue(usage: Usage, normal_open: float) -> bool:
    """Return whether more connections are open than normal, and more than the service finishes in `MAX_QUEUE_S`."""
    queued = (usage.connections or 0.0) - _MARGIN * normal_open
    return queued >= max(MIN_QUEUED, _throughput_per_s(usage) * MAX_QUEUE_S)


def _error_ratio(usages: Sequence[Usage]) -> float:
    errors = sum(usage.errors_per_s or 0.0 for usage in usages)
    return errors / max(errors, sum(map(_throughput_per_s, usages))) if errors else 0.0


def _throughput_per_s(usage: Usage) -> float:
    """Return the rate of responses, or that of new connections for a service without HTTP."""
    return (usage.connections_per_s or 0.0) if usage.requests_per_s is None else usage.requests_per_s
