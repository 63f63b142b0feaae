"""The commands for users and tokens: `user`, `token` and `whoami`."""
