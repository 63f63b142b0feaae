"""The replicated store: tables of immutable objects, with transactions and watches.

It owns all stored rows, the revision, the request id table and the bounded history that watches read. It applies what
the Raft log commits (`Store.apply`, `Store.restore`) and writes only through a `Proposer`. Rows, versions and their
order come from the log alone, so every manager holds the same state.
"""
