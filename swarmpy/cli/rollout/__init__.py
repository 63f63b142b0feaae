"""The output of commands that wait for services: progress, early notices of problems, and failure reports."""
