"""The lines that are quoted of a failed task."""

from swarmpy.manager.policy.log_excerpt import LAST_LINES, excerpt

TAIL = [f"line {number}" for number in range(LAST_LINES)]


def test_only_the_last_lines_are_quoted():
    assert excerpt(["starting", "  raise KeyError(name)", *TAIL]) == tuple(TAIL)
    assert excerpt(["KeyError: 'X'", "exiting"]) == ("KeyError: 'X'", "exiting")
    assert len(excerpt(["KeyError: 'X'", *TAIL, "KeyError: 'X'"])) == LAST_LINES


def test_the_first_exception_is_quoted_even_if_it_has_scrolled_away():
    traceback = [
        '  File "settings.py", line 4',
        '    HOSTS = ["*"',
        "            ^",
        "SyntaxError: '[' was never closed",
    ]
    lines = ["starting", *traceback, "worker exiting", "gunicorn.errors.HaltServer: 3", *TAIL]
    assert excerpt(lines) == (*traceback, "[2 more lines]", *TAIL)
