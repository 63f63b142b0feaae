"""The contents (payloads) of secrets and configs, provided to tasks as files.

This package owns `payloads/` in the state directory: a tmpfs if the node can mount one, otherwise a private directory.
Missing payloads are fetched from the managers. Only the writable copies of a project's files are on disk.
"""
