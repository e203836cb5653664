"""Commands that host, inspect and verify a ledger."""
