"""The managers' rules for data: where each replica's data is, and which replicas must stay with it.

`location.py` finds the data, and `transitions.py` has every write of a volume claim. `checks/` refuses the changes that
would harm data, and `transfers/` copies it. Both are in higher layers, and reach claims through the modules here.
"""
