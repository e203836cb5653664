"""The catalog on the network: synchronizing it, paying for it, and when that happens."""
