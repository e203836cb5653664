"""Tells an operator or an owner what is wrong: the channels, what was sent through them, and the notices of a home."""
