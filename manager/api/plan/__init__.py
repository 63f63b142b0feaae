"""The plan of a stack: a dry run of its deploy, and the rules that need to see the whole stack."""
