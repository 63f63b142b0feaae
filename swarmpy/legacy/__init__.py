"""What the client does itself for managers of releases 0.1.0 to 0.6.0. Frozen: fix its bugs, and add nothing.

    feature level   the managers                               so this package
    below 11        store no verdict for some or all services  judges those (`convergence.py`, `waiting.py`)
    below 10        do not carry out deploys                   also makes a deploy's changes (`deploy.py`)

A verdict is the managers' judgment of whether a new version of a service is good.

This package cannot be removed, since a swarm must be able to deploy before its upgrade is finalized. Its classes extend
those of the `client` and `deploy` packages. `service_wait_type` and `run_deploy` choose them, and nothing loads them
for a current swarm.
"""
