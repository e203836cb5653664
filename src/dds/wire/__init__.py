"""The definitions of all messages and records: canonical bytes and limits. Pure."""
