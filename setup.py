"""The C module, which depends on the interpreter. All other build options are in pyproject.toml."""

import sysconfig
from pathlib import Path

from setuptools import Extension, setup

if sysconfig.get_config_var("Py_GIL_DISABLED"):  # free-threaded Python has no limited API, so the Python version runs
    setup()
else:
    accelerator = Extension(
        "kafkalite.accelerator._c",
        sorted(path.as_posix() for path in Path("kafkalite/accelerator").glob("*.c")),
        depends=sorted(path.as_posix() for path in Path("kafkalite/accelerator").glob("*.h")),
        py_limited_api=True,
        optional=True,  # without a compiler, too
    )
    setup(ext_modules=[accelerator], options={"bdist_wheel": {"py_limited_api": "cp311"}})
