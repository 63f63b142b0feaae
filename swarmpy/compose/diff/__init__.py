"""Comparison of service specs, and the Compose keys in which differences and errors are reported. No I/O."""
