"""Mirror: copies topics and groups' offsets from one store or cluster to another, continuously and exactly once.

    from kafkalite.mirror import Mirror

    Mirror("shop.klite", "archive/").run(until="end")

One transaction in the target commits the copied records together with the progress of their partitions, which is stored
in the target's topic `kafkalite-mirror`. A mirror that was killed reads its progress and resumes. The transactional id
identifies the source and the mirror's name, so a second mirror with the same source, name and target fences the first.

Modules:

    mirror          `Mirror`, and its main loop
    mirrored_topic  creates a target topic, or checks that it can be continued
    destination     appends to it
    progress        stores how far each partition is copied
    offset_map      maps the source's offsets to the target's
    group_offsets   translates the offsets of groups
    position        shows the progress in the source, as a group
    omissions       reports what is not copied

Terms:

    *target topic*  The topic that receives the records of a source topic. Messages for users call it that topic's copy.
    *route*         A topic of one source store, together with its target topic.
    *combined*      Said of a target topic that has several sources, or fewer partitions than its source. One of its
                    partitions may then receive the records of several.
    *stretch*       Copied records whose offsets are consecutive in both topics.
    *omission*      Something that the source has, and the mirror does not copy.

Claim and log are terms of `backend`, and marker and position group are from `formats`.
"""

from kafkalite.mirror.mirror import Mirror, Status

__all__ = ["Mirror", "Status"]
