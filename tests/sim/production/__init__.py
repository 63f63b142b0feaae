"""A model-based test of the rules that must hold wherever features meet.

`cluster.py` runs a real manager's API and control loops against the simulated nodes of `worker.py`. For each seed,
`simulation.py` chooses among what users and faults do: the methods with `@operation` in `operations.py`,
`data_operations.py`, `maintenance.py`, `sharing.py` and `faults.py`. `model.py` and `lineage.py` have what users may
expect afterwards, `rules.py` and `data_rules.py` compare that with the cluster, and `ending.py` ends the seed.

The seeds from `FIRST_OUTAGE_SEED` on are about cuts and lost managers instead. They have the services of
`outage_services.py`, the operations of `outages.py` and the rules of `outage_rules.py`. Likewise, `HEALTH_SEEDS` have
`health_services.py`, `failing_checks.py` and `health_rules.py`, on the nodes of `checked_worker.py`.
"""
