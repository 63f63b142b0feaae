"""Compose projects of real programs, taken through the same events under Docker Compose and under swarmpy.

Compose is the referee: swarmpy must pass each check that Compose passes, unless the manual lists the difference.
"""
