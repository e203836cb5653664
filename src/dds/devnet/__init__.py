"""A local network of real processes that can be started, stopped, killed and paused."""
