"""The public Python API: an asyncio client, a blocking client and an fsspec file system. Import its names from `dds`."""

import logging

logging.getLogger("dds").addHandler(logging.NullHandler())  # or Python would print warnings in a program without logging
