"""Simulates the life cycle of content under continuous faults: put, payment, reads, repair, renewal, moves and deletion."""
