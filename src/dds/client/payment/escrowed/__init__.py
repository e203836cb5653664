"""The adapter for ledgers before rules 10, where every payment goes through a contract's escrow and uses its term."""
