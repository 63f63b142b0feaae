"""The failover trial: the guide's notes application with examples/postgres-cluster, on three managers.

    .venv/bin/python -m scripts.trial.failover power-cut-primary isolate-leader update

A visitor adds notes through the route all the time. After each event, the trial waits until the cluster has healed, and
checks that every acknowledged note is there. The upgrades need `micromamba`, for other versions of PostgreSQL.
"""
