"""Commands that store, read and maintain content."""
