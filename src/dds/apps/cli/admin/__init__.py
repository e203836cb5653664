"""Commands that set up and diagnose a home, its services and its network."""
