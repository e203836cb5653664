"""Converts the state that an earlier release left to the present rules. Only `engines/replica.py` imports this package."""
