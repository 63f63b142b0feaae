"""Log drivers that forward task output to journald, syslog, GELF, fluentd and Loki.

Owns no files; a copy of each line stays in the task's local log. In blocking mode a slow receiver applies backpressure
to the task, but one that is down never blocks it.
"""
