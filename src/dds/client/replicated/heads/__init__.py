"""Signed mutable heads: finding their holders, resolving and updating them, and paying for their anchors."""
