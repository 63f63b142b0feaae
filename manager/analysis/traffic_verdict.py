"""The verdict on one rollout, from its requests by version. Pure.

Comparing the new version's error ratio with the limit fails in both directions. One error in ten requests is 10 %, and
means nothing. A database outage puts every version above the limit, and a rollback then only adds to the trouble. So a
version fails only if it is above the limit *and* worse than the old one in the same seconds, both beyond chance;
`comparison.py` has that test. With a limit of 2 % and steady traffic:

    new version            old version   verdict
    30 % errors in 400     0.1 %         FAILED, as soon as the evidence suffices
    0.2 % errors in 3,000  0.1 %         PASSED, after `PASS_AFTER_S`
    30 % errors in 400     30 %          not FAILED: the cause is not the rollout
    no errors in 12        0.1 %         PENDING, then TOO_LITTLE_TRAFFIC after `TOO_LITTLE_AFTER_S`

Failing is quick and passing is slow, because each second of a bad version costs requests, while a late pass costs only
time. A latency limit is the same test with another definition of a bad request: one that is slower than the limit, of
which 5 % are allowed.

No data is not good news. The time towards TOO_LITTLE_TRAFFIC runs only while a new task is ready and every node reports
its counts; otherwise a broken canary on a node that is cut off would look like an idle one. `MAX_WAIT_S` ends all
waiting, so that an update never depends on traffic for ever. It then goes by health checks, and says so.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmpy.manager.policy.comparison import Comparison, Proportion, Window
from swarmpy.manager.policy.rollout_traffic import HANGING_AFTER_S
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.workload.analysis import AnalysisVerdict
from swarmpy.util.units import format_duration, format_rounded_percentage

MAX_SLOW_RATIO: Final = 0.05
"""The latency limit applies to the 95th percentile."""
MIN_REQUESTS_TO_FAIL: Final = 20
MIN_REQUESTS_TO_PASS: Final = 100
PASS_AFTER_S: Final = 30.0
TOO_LITTLE_AFTER_S: Final = 60.0
MAX_WAIT_S: Final = 300.0
"""The longest that an update waits because the results are inconclusive, or a node does not report its requests."""
WARM_UP_S: Final = 10.0
"""Latency is ignored for this long after a version's first request, while it fills caches and opens connections."""
_NO_REQUESTS: Final = Proportion()


@dataclass(frozen=True, slots=True)
class ComparedVersions:
    """The versions that are being compared.

    Attributes:
        new_name: the subject of messages, such as "canary shop.1".
        is_ready: a task of the new version is ready, on a node that is not down.
        is_alone: no task of an old version gets traffic.
        silent_node: the name of a node that may have requests, but does not report them.
    """

    new_name: str
    old_version: int
    is_ready: bool = True
    is_alone: bool = False
    silent_node: str = ""


class Judgement(NamedTuple):
    verdict: AnalysisVerdict
    message: str = ""


class _Metric(NamedTuple):
    comparison: Comparison
    limit: float
    noun: str


class TrafficJudge:
    """Decides from request counts whether the new version in a rollout passes or fails. Times are monotonic.

    Args:
        errors_before: the service's last requests before the rollout. They are the baseline if the old version stops
            before any requests were counted per version, as happens with a single replica.
    """

    def __init__(self, errors_before: Proportion = _NO_REQUESTS) -> None:
        self._errors, self._latency = Comparison(errors_before), Comparison(_NO_REQUESTS)
        self._ready_s: float | None = None
        self._counted_since_s: float | None = None  # since when a new task is ready and all nodes report
        self._first_request_s: float | None = None
        self._unknown = 0  # the new version's gRPC calls whose status could not be seen

    def step(
        self, policy: RolloutPolicy, contenders: ComparedVersions, new: VersionCounts, old: VersionCounts, now_s: float
    ) -> Judgement:
        """Record the requests since the previous step, and return the verdict on everything so far."""
        if self._ready_s is None and contenders.is_ready:
            self._ready_s = now_s
        if contenders.silent_node or not contenders.is_ready:
            self._counted_since_s = None
        elif self._counted_since_s is None:
            self._counted_since_s = now_s
        if self._first_request_s is None and (new.requests or new.timed):
            self._first_request_s = now_s
        warm_up_s = min(WARM_UP_S, _shortened(PASS_AFTER_S, policy) / 3) if policy.max_latency_s else 0.0
        is_warm = self._first_request_s is not None and now_s - self._first_request_s >= warm_up_s
        is_alone = contenders.is_alone
        self._unknown += new.unknown
        self._errors.add(now_s, _errors(new), _errors(old), is_alone=is_alone)
        self._latency.add(now_s, _slow(new) if is_warm else _NO_REQUESTS, _slow(old), is_alone=is_alone)
        return self._judge(policy, contenders, now_s)

    def _metrics(self, policy: RolloutPolicy) -> Iterator[_Metric]:
        if policy.max_error_ratio:
            yield _Metric(self._errors, policy.max_error_ratio, "errors")
        if policy.max_latency_s:
            yield _Metric(self._latency, MAX_SLOW_RATIO, f"slower than {format_duration(policy.max_latency_s)}")

    def _hanging_metric(self, policy: RolloutPolicy, contenders: ComparedVersions) -> Iterator[_Metric]:
        """Yield a metric that applies the error limit to requests that hang, unless there is a latency limit.

        The metric needs an old version that still serves, since only a comparison can tell hanging from long polling.
        """
        if not policy.max_latency_s and not contenders.is_alone:
            noun = f"unanswered after {format_duration(HANGING_AFTER_S)}"
            yield _Metric(self._latency, policy.max_error_ratio, noun)

    def _may_hide_errors(self, policy: RolloutPolicy) -> bool:
        """Return whether the new version would be above the error limit if its calls with unknown status all failed."""
        seen, limit = self._errors.total.new, policy.max_error_ratio
        return bool(limit and self._unknown) and seen.bad + self._unknown > limit * seen.total

    def _judge(self, policy: RolloutPolicy, contenders: ComparedVersions, now_s: float) -> Judgement:
        metrics, hanging = list(self._metrics(policy)), list(self._hanging_metric(policy, contenders))
        waited_s = 0.0 if self._ready_s is None else now_s - self._ready_s
        min_requests = MIN_REQUESTS_TO_FAIL if waited_s < MAX_WAIT_S else 1
        for metric in metrics + hanging:
            if (window := metric.comparison.find_regression(metric.limit, now_s, min_requests)) is not None:
                return Judgement(AnalysisVerdict.FAILED, f"{contenders.new_name}: {_quote(metric, window, contenders)}")
        metrics += (metric for metric in hanging if metric.comparison.is_doubtful(metric.limit))
        is_doubtful = any(metric.comparison.is_doubtful(metric.limit) for metric in metrics)
        requests = min(metric.comparison.total.new.total for metric in metrics)
        is_enough = requests >= MIN_REQUESTS_TO_PASS and not is_doubtful
        if is_enough:
            is_due = waited_s >= _shortened(PASS_AFTER_S, policy)
        else:
            counted_s = 0.0 if self._counted_since_s is None else now_s - self._counted_since_s
            is_due = not is_doubtful and counted_s >= _shortened(TOO_LITTLE_AFTER_S, policy)
        if not is_due and waited_s < MAX_WAIT_S:
            return Judgement(AnalysisVerdict.PENDING)
        numbers = "; ".join(_quote(metric, metric.comparison.total, contenders) for metric in metrics)
        if is_enough and self._may_hide_errors(policy):
            unseen = f"{_requests(self._unknown)} ended with a status that routes cannot see"
            message = f"{contenders.new_name}: its gRPC calls cannot be judged: {unseen}; going by health checks"
            return Judgement(AnalysisVerdict.TOO_LITTLE_TRAFFIC, message)
        if is_enough:
            return Judgement(AnalysisVerdict.PASSED, f"{contenders.new_name}: {numbers}")
        missing = f", and no counts from node {contenders.silent_node}" if contenders.silent_node else ""
        too_few = f"too little traffic to judge ({_requests(requests)} in {format_duration(round(waited_s))}{missing})"
        reason = f"the requests are inconclusive ({numbers})" if is_doubtful else too_few
        message = f"{contenders.new_name}: {reason}; going by health checks"
        return Judgement(AnalysisVerdict.TOO_LITTLE_TRAFFIC, message)


def _shortened(wait_s: float, policy: RolloutPolicy) -> float:
    """Return `wait_s`, capped so that waiting for a verdict does not delay an automatic promotion."""
    return min(wait_s, policy.promote_after_s or wait_s)


def _errors(counts: VersionCounts) -> Proportion:
    return Proportion(counts.requests, min(counts.errors, counts.requests))


def _slow(counts: VersionCounts) -> Proportion:
    return Proportion(counts.timed, min(counts.slow, counts.timed))


def _quote(metric: _Metric, window: Window, contenders: ComparedVersions) -> str:
    """Return the numbers of both versions: "31% errors in 412 requests; version 7 has 0.1%"."""
    old = window.old if window.old.total else metric.comparison.baseline
    verb = "had" if contenders.is_alone else "has"
    of_old = f"{verb} {format_rounded_percentage(old.ratio)}" if old.total else "had no requests to compare with"
    of_new = f"{format_rounded_percentage(window.new.ratio)} {metric.noun} in {_requests(window.new.total)}"
    return f"{of_new}; version {contenders.old_version} {of_old}"


def _requests(count: int) -> str:
    return "1 request" if count == 1 else f"{count:,} requests"
