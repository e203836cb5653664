"""The public Python API: an asyncio client, a blocking client and an fsspec file system. Import its names from `dds`."""
