"""The production trial: runs examples/production on three hosts, under load, through releases and failures.

    make trial EVENTS="release power-loss"

`events.py` has the table of events, and `accounting.py` the rules that each must meet. `outages/` has the events
that need other layouts of managers and workers.
"""
