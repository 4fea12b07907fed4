"""The duration of each stress test."""

import os
from typing import Final

SECONDS: Final = float(os.environ.get("KAFKALITE_STRESS_SECONDS", "30"))
