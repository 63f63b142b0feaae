"""The `swarmpy system`, `info`, `version`, `events` and `inspect` commands."""
