"""Edits: the next version of a site or a history, made from its changes. Source: docs/spec/edits.md."""
