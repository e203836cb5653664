"""The soak test: content is put, read and renewed on a paid network of real processes, under seeded faults."""
