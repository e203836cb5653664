"""Keeping stored content healthy and cheap: audit, repair, tiering and compaction."""
