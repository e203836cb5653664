"""Payments for storage and reads, and the terms of a home's content."""
