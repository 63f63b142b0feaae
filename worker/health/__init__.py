"""Task health and readiness checks: sans-IO scheduling and evaluation, and the probes themselves.

This package stores nothing. It reads a task's spec and host ports, and reports verdicts to the task runner.
"""
