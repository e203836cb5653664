"""What a client records in its home: the catalog, terms, payment channels and journals of unfinished work."""
