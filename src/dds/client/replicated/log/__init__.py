"""The append log: small writes that are durable at once, without a ledger transaction."""
