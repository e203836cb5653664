"""Typed IDs, hashes, keys and errors. Pure; imports no other DDS package."""
