"""pyproject.toml describes the package. This file only explains why it cannot be installed on a free-threaded Python."""

import sys
import sysconfig

from setuptools import setup

if sysconfig.get_config_var("Py_GIL_DISABLED"):
    sys.exit(
        "DDS does not run on a free-threaded Python: OpenDHT, uvloop and other libraries have no wheels for it. "
        "Use the ordinary build; with conda, install python-gil."
    )
setup()
