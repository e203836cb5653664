"""Downloads: reading blocks from segments, writing trees to disk, and reporting storage usage."""
