"""Having holders prove that they have every byte of a content."""
