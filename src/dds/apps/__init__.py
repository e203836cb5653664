"""Programs that users start: the command line."""
