"""Users, tokens, roles, single sign-on and the audit log."""
