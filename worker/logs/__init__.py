"""Task logs: output is read from FIFOs, stored in rotated files, and read back for subscribers.

Owns `tasks/<id>/{stdout,stderr}` (FIFOs), `tasks/<id>/logs/` and, for removed tasks, `logs/`. Files use Docker's JSON
format by default. The `local` driver uses the Kubernetes CRI format (`2026-08-01T12:00:00.000000Z stdout F text`),
which preserves raw bytes and is easy to read.
"""
