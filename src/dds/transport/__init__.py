"""Networking: TLS identity, the HTTP client and server, and the DHT."""
