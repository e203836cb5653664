"""The home directory: its layout, configuration, keys and key backups."""
