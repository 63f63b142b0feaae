"""The node's part in an upgrade: staging releases, switching to one, and removing the rest."""
