"""Public names kept for compatibility; see `swarmpy.model.logs.position`."""

from collections.abc import Sequence

from swarmpy.model.logs.position import LogCursor


class LogPlace(LogCursor):
    """`LogCursor` with the method names of release 0.2.0."""

    def ask_again(self) -> None:
        self.prepare_replay()

    def known(self, times: Sequence[float]) -> int:
        return self.count_duplicates(times)

    def move(self, times: Sequence[float]) -> None:
        self.advance(times)
