"""The rules for where tasks may run: desired slots and required capabilities."""
