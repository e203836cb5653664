"""The ledger host: a daemon that serves an engine over HTTP."""
