"""The `swarmpy` command line, with the commands and flags of `docker swarm`, `service`, `node` and `stack`.

This package owns user input and output: flags, tables, templates, progress and error messages. It reads files that the
user names, and talks to the cluster only through `swarmpy.client`. Each command group has its own module or package.
Commands, grpc, asyncio and wcwidth are imported on demand.
"""
