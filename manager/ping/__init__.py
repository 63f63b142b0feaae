"""Tests of the network between nodes. `pinger` has the nodes measure, and the pure `results` judges."""
