"""Imports the library `fastcdc`, which prints a notice to standard output if it lacks its compiled extension.

`sys.stdout` belongs to all threads. A module runs only once, so no two of them replace it together.
"""

from contextlib import redirect_stdout
from io import StringIO

with redirect_stdout(StringIO()):
    from fastcdc import fastcdc as fastcdc
