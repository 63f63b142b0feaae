"""Conversion of Compose files to service specs and a deploy plan.

This package handles loading (`load`, which records the file and line of every key), interpolation, merging, the
supported keys (`schema`), conversion and planning. It reads the files that the user names, their `.env` and their env
files. It writes nothing and makes no network calls.
"""
