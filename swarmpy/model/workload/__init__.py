"""Stored services, tasks and jobs, with the rules for their restarts, health and rollouts."""
