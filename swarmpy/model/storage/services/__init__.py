"""The rules for data that read stored services and tasks. Pure."""
