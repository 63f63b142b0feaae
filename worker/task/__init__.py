"""The task lifecycle on this node: `state` decides, `operations` acts and `journal` persists.

This package owns `worker/tasks/` in the state directory, with one record per task. It receives desired state from the
session and process events from the executors, and sends statuses to the session through `swarmpy.worker.task.reports`.
"""
