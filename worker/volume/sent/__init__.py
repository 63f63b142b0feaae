"""The volumes that keep a project's sent directories, with what tasks have written in them; see `volume.py`."""
