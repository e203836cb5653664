"""On-demand audits: holders prove that they store every byte of an object."""
