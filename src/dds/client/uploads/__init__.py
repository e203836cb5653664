"""What a gateway stores for its users: blobs, IPNS records, and who owns them. Source: docs/spec/uploads.md."""
