"""A ledger host's directory: state, blocks and checkpoints."""
