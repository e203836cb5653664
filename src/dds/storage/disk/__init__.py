"""Primitives for files: durable writes, checksums, SQLite connections, TOML configuration, temporary files, the clock."""
