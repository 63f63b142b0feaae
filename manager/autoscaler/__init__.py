"""The autoscaler: sets the replica counts of services from their load, and scales idle ones to zero."""
