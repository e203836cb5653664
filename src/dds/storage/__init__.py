"""Local storage: the fragment store, the catalog, key files, and the sources and destinations of transfers.

`disk` has the primitives and `homes` the home directory. Above them: `trees` (the user's files), `fragments` (a node's store),
and the state of a client, a node and a ledger host.
"""
