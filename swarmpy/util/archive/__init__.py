"""Tar archives and their compression formats."""
