"""Reboots of one node at a time, and what emptying a node interrupts. See manager/operations/DESIGN.md."""
