"""The rules for where tasks may run: desired slots, required capabilities and services that run together."""
