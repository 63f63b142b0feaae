"""The plan of a stack: a dry run of its deploy."""
