"""The session's own stores, built on logs, heads and packs: small posts and the catalog."""
