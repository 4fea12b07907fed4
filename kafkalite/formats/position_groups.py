"""The ids of position groups.

A *position group* has no members, and processes no records. Its offsets only show how far a reader has come that keeps
its progress elsewhere, such as a mirror with a name, or a projection. So that reader has a lag, and records are kept
for it.
"""

from typing import Final

MIRROR_PREFIX: Final = "kafkalite-mirror-"
PROJECTION_PREFIX: Final = "kafkalite-projection-"


def is_position_group(group_id: str) -> bool:
    """Return whether a group only shows a reader's position, instead of processing records."""
    return group_id.startswith((MIRROR_PREFIX, PROJECTION_PREFIX))
