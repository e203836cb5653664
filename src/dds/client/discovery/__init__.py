"""Discovery: connecting to nodes, querying the DHT, and locating manifests and segments."""
