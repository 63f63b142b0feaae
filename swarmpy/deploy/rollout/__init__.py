"""The reports of a wait for services: progress, early notices of problems, and failure reports."""
