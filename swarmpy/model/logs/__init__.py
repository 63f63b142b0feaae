"""Log drivers and their options, the cluster's log settings, searches, and positions in a task's log."""
