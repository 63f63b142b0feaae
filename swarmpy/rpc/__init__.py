"""Shared gRPC plumbing: error mapping, role-based mutual TLS, and channel creation."""
