"""Paying: contracts and escrows for puts, the renewal budget, and channels for reads."""
