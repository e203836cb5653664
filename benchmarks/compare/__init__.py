"""DDS, Tahoe-LAFS and Kubo on the same work, in one run: `make compare`. See docs/benchmarks.md."""
