"""The S3 API over a home's buckets. Source: docs/manual/s3.md."""
