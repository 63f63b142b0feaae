"""Access control for users: authentication, roles, the allow-list for deployers, and the audit log."""
