"""The record of where each replica's data is: the only package that reads or writes volume claims.

`location.py` finds the data, and `transitions.py` has every write. `manager/transfers/` and `manager/backups/` copy it.
"""
