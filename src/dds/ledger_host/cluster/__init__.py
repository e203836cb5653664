"""A replicated ledger whose hosts each run their own NATS server or CometBFT node: setup, supervision, resynchronization."""
