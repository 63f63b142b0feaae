"""restic, which stores the backups: how it is run, and the operations on its repositories."""
