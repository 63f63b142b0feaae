"""An HTTP/1.1-aware proxied connection, which can switch backends between requests."""

from __future__ import annotations

from typing import Final

from swarmpy.worker.dataplane.proxy.connection import BalancerState
from swarmpy.worker.dataplane.proxy.http_tracker import HttpTracker, announce_close, error_response
from swarmpy.worker.dataplane.proxy.pool import BackendPool, PooledBackend
from swarmpy.worker.dataplane.proxy.proxy_socket import COMMON_EVENTS, ProxySocket
from swarmpy.worker.dataplane.proxy.reactor import EpollReactor, Socket
from swarmpy.worker.dataplane.proxy.rollout import SwitchPacer, VersionTally
from swarmpy.worker.dataplane.proxy.tcp import TcpConnection

_BAD_GATEWAY: Final = error_response("502 Bad Gateway", "The task closed the connection without sending a response.")
_UNAVAILABLE: Final = error_response(
    "503 Service Unavailable", "No task of the service is ready; try again.", "Retry-After: 1"
)


class HttpProxySocket(ProxySocket):
    """A `ProxySocket` that passes its data through the HTTP tracker, until the connection becomes a tunnel."""

    __slots__ = ("_connection",)

    def __init__(self, reactor: EpollReactor, sock: Socket, owner: HttpConnection) -> None:
        super().__init__(reactor, sock, owner)
        self._connection = owner

    def on_events(self, events: int) -> None:
        if events != COMMON_EVENTS or self.blocked or self.pending:
            self.on_any_events(events)
        elif self._copy_once():
            self.pump()

    def _copy_once(self) -> bool:
        owner = self._connection
        if owner.exchange.opaque and owner.is_tunnel():
            return super()._copy_once()
        size = self.receive()
        if not size:
            return False
        has_more = size == self._buffer_bytes or self.hung_up
        if self is owner.client:
            owner.on_request(self._view[:size])
        elif self is owner.upstream:
            owner.on_response(self, self._view[:size])
        if not self.blocked:
            return has_more
        self.readable |= has_more
        return False

    def fail_writing(self) -> None:
        if self._connection.is_tunnel():
            super().fail_writing()
            return
        self.failed = True
        self.pending = b""
        self.owner.on_broken(self)


class HttpConnection(TcpConnection):
    """A proxied HTTP connection, which picks a backend on its first request.

    It picks again if that backend closes or is removed, if a rollout sends the next request to another version, or if
    the autoscaler adds a task. The client does not notice a change of backend between requests. After an upgrade,
    CONNECT or HTTP/2 preface, the connection behaves like plain TCP.

    Attributes:
        announced: a response carried `Connection: close`, so no further requests are expected.
        exchange: tracks the requests and responses so far.
        generation: the pool's count of autoscaled backends at the time this connection's backend was connected.
        replay: the unanswered request, kept while it may need a retry on another backend.
        reused: the backend connection has served a response before, so it may be stale.
        finishing: pending data is being flushed to the client, and its input is ignored.
        timer: the `VersionTally` that is timing the wait for the next response, if any.
    """

    __slots__ = ("announced", "exchange", "finishing", "generation", "replay", "reused", "timer")

    def __init__(self, shared: BalancerState, pool: BackendPool, sock: Socket, preamble: bytes = b"") -> None:
        super().__init__(shared, pool, sock, preamble)
        self.announced = False
        self.exchange = HttpTracker()
        self.replay = b""
        self.reused = False
        self.finishing = False
        self.generation = 0
        self.timer: VersionTally | None = None

    def _make_socket(self, sock: Socket) -> ProxySocket:
        return HttpProxySocket(self.shared.reactor, sock, self)

    def start(self) -> None:
        self.client.unblock()

    def is_tunnel(self) -> bool:
        """Return whether data is passed through without HTTP tracking."""
        return self.exchange.opaque and self.upstream is not None

    # -- data callbacks; `data` is valid only during the call

    def on_request(self, data: memoryview) -> None:
        if self.finishing:
            return
        exchange, upstream = self.exchange, self.upstream
        fresh = exchange.idle
        if fresh and self.shared.closing:
            self.shared.lingering.discard(self)
        exchange.request(data)
        pacer, is_outdated = self.pool.pacer, self.generation != self.pool.generation
        if fresh and not exchange.idle and (is_outdated or (pacer is not None and self._should_switch(pacer))):
            self.drop_upstream()
            upstream = None
        if upstream is None:
            if not exchange.idle:  # otherwise these were just blank lines between requests
                self.replay = bytes(data)
                self.client.blocked = True
                self.dial()
            return
        if fresh:
            self.replay = bytes(data)
        elif self.replay:
            small = len(self.replay) + len(data) <= self.shared.limits.replay_bytes
            self.replay = self.replay + bytes(data) if small else b""
        if self.pool.service.tallies:
            self._start_timer()
        if not upstream.write(data) and self.upstream is upstream:
            self.client.blocked = True

    def _should_switch(self, pacer: SwitchPacer) -> bool:
        """Return whether the next request should move to a backend that runs a different version of the service.

        The round-robin order decides. If keep-alive connections never moved, a canary would get either no requests or
        far more than its share.
        """
        member, rotation = self.member, self.pool.rotation
        if member is None or not pacer.is_due(self.exchange.started, self.shared.clock.monotonic()):
            return False
        upcoming = rotation.next()
        if upcoming is not None and upcoming.group != member.group:
            return True
        rotation.skip()
        return False

    def _start_timer(self) -> None:
        """Time the response from the end of its request, so that a slow upload does not count against the task."""
        tally = self.member.tally if self.member is not None else None
        if tally is not None and self.timer is None and self.awaits_response() and not self.exchange.answering:
            self.timer = tally
            tally.start_timer(self, self.shared.clock.monotonic())

    def _stop_timer(self, *, is_answered: bool) -> None:
        if self.timer is not None:
            self.timer.stop_timer(self, self.shared.clock.monotonic(), is_answered=is_answered)
            self.timer = None

    def _mark_failed(self, member: PooledBackend, now_s: float) -> None:
        if member.tally is not None:
            member.tally.count(1, 1)
        super()._mark_failed(member, now_s)

    def drop_upstream(self, *, reset: bool = False) -> None:
        self._stop_timer(is_answered=False)
        super().drop_upstream(reset=reset)

    def _has_bytes(self) -> bool:
        return bool(self.preamble or self.replay)

    def _start_transfer(self, upstream: ProxySocket) -> None:
        self.reused = False
        self.generation = self.pool.generation
        upstream.blocked = False
        self._start_timer()
        if upstream.write(self.preamble + self.replay):
            self.client.unblock()

    def on_response(self, upstream: ProxySocket, data: memoryview) -> None:
        if self.exchange.idle:
            # An unsolicited response, such as a 408 before the backend closes an idle connection.
            self._detach()
            return
        if self.timer is not None:
            self._stop_timer(is_answered=True)
        exchange = self.exchange
        answered = exchange.answered
        # Add `Connection: close` only to the last outstanding response, or the client would give up on the later ones.
        is_last_response_start = not exchange.answering and exchange.started == answered + 1
        exchange.response(data)
        self.replay = b""
        outgoing = self._add_close_header(data) if is_last_response_start and self.shared.draining else data
        count = exchange.answered - answered
        is_done = count > 0 and exchange.idle
        is_last = is_done and (not exchange.keep_alive or self.client.at_eof or self.announced or self.shared.closing)
        taken = self.client.write(outgoing, is_last=is_last)
        if self.closed:
            return
        if not taken:
            upstream.blocked = True
        if count:
            self._on_responses_complete(count, is_done, is_last)

    def _add_close_header(self, data: memoryview) -> bytes:
        marked = announce_close(bytes(data))
        self.announced = len(marked) > len(data)
        return marked

    def _on_responses_complete(self, count: int, is_done: bool, is_last: bool) -> None:
        """Account for `count` completed responses.

        `is_done` means that no request is outstanding, and `is_last` that the connection should also close.
        """
        member = self.member
        assert member is not None, "a response requires an attached backend"
        self.pool.requests += count
        member.requests += count
        if member.tally is not None:
            member.tally.count(count, self.exchange.server_errors)
        if self.exchange.server_errors:
            member.server_errors += self.exchange.server_errors
            self.exchange.server_errors = 0
        self.reused = True
        if not is_done:
            return
        if is_last:
            self._finish()
            return
        if member.withdrawn:
            self._detach()
        if self.shared.patient:
            # Shutdown need not wait for this idle client. Its next response will carry `Connection: close`.
            self.shared.stop_waiting_for(self)

    def awaits_response(self) -> bool:
        return self.exchange.complete > self.exchange.answered and not self.is_tunnel()

    # -- closing

    def _detach(self) -> None:
        """Disconnect from the backend between requests, without affecting the client."""
        self.drop_upstream()
        self.client.unblock()

    def _finish(self) -> None:
        """Flush pending data to the client, then close."""
        self.drop_upstream()
        self.finishing = True
        if not self.client.pending:
            self._linger()

    def _linger(self) -> None:
        """Do a lingering close, so that the client can read the response: send FIN, wait for its FIN, then close."""
        if self.client.at_eof:
            self.close()
            return
        self.client.shut_down_writing()
        self.shared.lingering.add(self, self.shared.clock.monotonic())
        self.client.unblock()

    def _respond_and_finish(self, response: bytes) -> None:
        self.client.write(response)
        if not self.closed:
            self._finish()

    def on_no_backend(self) -> None:
        self._respond_and_finish(_UNAVAILABLE)

    def on_withdrawn(self) -> None:
        if self.upstream is not None and self.exchange.idle:
            self._detach()
        else:
            super().on_withdrawn()

    def on_unreachable(self) -> None:
        if self.upstream is not None and self.replay and not self.is_tunnel() and self._may_replay():
            self.drop_upstream(reset=True)
            self.dial()

    def can_announce_close(self) -> bool:
        return not self.is_tunnel()

    def is_busy(self) -> bool:
        return self.is_tunnel() or not self.exchange.idle

    def on_closing(self) -> None:
        """Handle the last shutdown phase: close the connection if it is idle between requests.

        A pending request is still served. A client that has not sent any request yet gets a moment to do so.
        """
        if self.finishing or not self.exchange.idle or self.client.has_input():
            return
        if self.exchange.started:
            self._finish()
        else:
            self.shared.lingering.add(self, self.shared.clock.monotonic())

    def close(self, *, reset: bool = False) -> None:
        if not self.closed:
            self.shared.lingering.discard(self)
            super().close(reset=reset)
            self.exchange.end()

    # -- `ProxySocket` callbacks

    def on_end_of_stream(self, end: ProxySocket) -> None:
        exchange = self.exchange
        if self.is_tunnel():
            super().on_end_of_stream(end)
        elif end is not self.client:
            self._on_upstream_gone(broken=False)
        elif self.finishing or (exchange.idle and not end.pending):
            self.close()
        elif exchange.idle:
            self._finish()
        elif exchange.started != exchange.complete:
            self.abort()  # an incomplete request will never be answered

    def on_broken(self, end: ProxySocket) -> None:
        if self.closed:
            return
        if self.is_tunnel():
            super().on_broken(end)
        elif end is self.client:
            self.pool.failed += not (self.exchange.idle or self.finishing)
            self.abort()
        elif end is not self.upstream:
            return
        elif end.at_eof:
            self._on_upstream_gone(broken=True)
        elif not end.waits_for_peer():
            end.hung_up = True
            end.pump()  # forward what the backend sent before it failed; this method runs again at EOF

    def on_flushed(self, end: ProxySocket) -> None:
        if self.is_tunnel():
            super().on_flushed(end)
        elif end is self.upstream:
            self.client.unblock()
        elif self.finishing:
            self._linger()
        elif self.upstream is not None:
            self.upstream.unblock()

    def _on_upstream_gone(self, *, broken: bool) -> None:
        exchange = self.exchange
        if exchange.idle:
            self._detach()
        elif self.reused and self.replay and self._may_replay():
            # The backend closed the idle connection before the request arrived, so a retry is safe.
            self.drop_upstream()
            self.dial()
        elif exchange.answered == exchange.started:
            self._finish()  # the response came before the whole request was read
        elif not exchange.answering:
            self.pool.failed += 1
            self._count_last_request(succeeded=False)
            self._respond_and_finish(_BAD_GATEWAY)
        elif broken:
            self.pool.failed += 1
            self._count_last_request(succeeded=False)
            self.abort()
        else:
            self._count_last_request(succeeded=exchange.succeeds_at_eof)
            self._finish()  # the response body is delimited by EOF

    def _count_last_request(self, *, succeeded: bool) -> None:
        """Account for a request that ended because the backend closed the connection."""
        member = self.member
        if member is None:
            return
        if member.tally is not None:
            member.tally.count(1, 0 if succeeded else 1)
        if succeeded:
            self.pool.requests += 1
            member.requests += 1
        else:
            member.failed_requests += 1

    def _may_replay(self) -> bool:
        exchange = self.exchange
        return (
            exchange.unanswered == 1
            and exchange.started == exchange.complete
            and exchange.replayable
            and not exchange.answering
        )
