"""A home's objects: listing, terms, renewal, sponsoring, removal and recovery."""
