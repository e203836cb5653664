"""How often tests repeat themselves with other seeds, examples and kills: more with `DDS_THOROUGH=1`."""

import os

IS_THOROUGH = os.environ.get("DDS_THOROUGH") == "1"
USUAL_PART = 3


def repeats(thorough: int) -> int:
    """All of them in a thorough run, and otherwise the first third."""
    return thorough if IS_THOROUGH else -(-thorough // USUAL_PART)
