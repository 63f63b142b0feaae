"""Threads, helper processes and timers that keep the worker's event loop responsive."""
