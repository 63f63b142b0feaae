"""The checks and descriptions of what a write or a stack's plan would do to data."""
