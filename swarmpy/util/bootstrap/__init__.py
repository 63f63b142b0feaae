"""Start-up of a node's processes: options, locks, signals, garbage collection and fatal errors."""
