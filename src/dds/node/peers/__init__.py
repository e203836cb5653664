"""Peer discovery, reachability and announcements."""
