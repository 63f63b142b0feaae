"""The cases of the `features` benchmark, in groups, and their harness."""
