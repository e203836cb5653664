"""A node watches itself, keeps its totals, and tells its operator. Start at monitor.py."""
