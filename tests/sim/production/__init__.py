"""A model-based test of the rules that must hold wherever features meet.

`cluster.py` runs a real manager's API and control loops against the simulated nodes of `worker.py`. `operations.py`
has what users and faults do, `model.py` what users may expect afterwards, and `rules.py` compares the two. A new
feature adds its commands to `OPERATIONS`.
"""
