"""Repair decisions, without I/O: which nodes are absent, which segments are due, who repairs them, and in which order."""
