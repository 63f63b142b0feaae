"""`swarmpy service`: the commands, and the conversion of their flags to service specs."""
