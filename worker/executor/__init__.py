"""Executors that run tasks: as processes (through the task host), as containers, or simulated for scale tests.

This package owns `tasks/<id>/` in the state directory (working directory, FIFOs, logs), the host ports and the tasks'
cgroups. Executors know nothing about task states; `swarmpy.worker.task` makes those decisions.
"""
