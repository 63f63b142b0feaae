"""The volumes that keep a project's sent directories, with what tasks have written in them. `volume.py` explains them."""
