"""Finds and undoes mistakes: the daily check, what can be restored, and restoring it. Source: docs/spec/undo.md."""
