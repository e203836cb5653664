"""Background work of a home's daemon: health checks, renewal and class upgrades of the owner's content."""
