"""Helpers for asyncio: cancellation, exception groups, blocking calls, sockets, and workarounds for Python 3.11.2."""
