"""A node's part in backups: saving its volumes, and restoring into them."""
