"""The gateway: the process that serves a manager's TLS port for users. See DESIGN.md."""
