"""One handler for each S3 operation."""
