"""The differences from Apache Kafka that remain. `docs/reference/differences.md` is generated from this table.

`recordings/differences` has a line for each field that differs, with both values. The tests require exactly these
lines, an entry here for each line, and a line for each entry. A line belongs to the first entry that matches it.
"""

import re
from enum import StrEnum
from typing import Final, NamedTuple


class Reason(StrEnum):
    """The headings of the page."""

    BROKERS = "Needs several brokers"
    LIMIT = "Resource limits"
    DEFAULT = "Defaults"
    KAFKA_BUG = "Bugs in Kafka"
    DELIBERATE = "Deliberate"
    MISSING = "Not implemented"


class Known(NamedTuple):
    """A known difference. `kafka` and `kafkalite` describe what each of them does."""

    reason: Reason
    pattern: str
    """A regular expression that is searched for in each line of `recordings/differences`."""
    kafka: str
    kafkalite: str


KNOWN: Final = (
    Known(
        Reason.BROKERS,
        r"ApiVersions v4 (key (64|80|81|8[3-7]) |\w+ (kraft|metadata|eligible\.leader\.replicas)\.version )",
        "Has APIs and features for other brokers and controllers: UnregisterBroker, AddRaftVoter, "
        "RemoveRaftVoter, the share coordinator's state, `kraft.version`, `metadata.version` and eligible leader "
        "replicas.",
        "Does not advertise them.",
    ),
    Known(
        Reason.BROKERS,
        r"ApiVersions v4 key 24 \| max_version ",
        "Advertises AddPartitionsToTxn 4 and 5, which are for brokers and need CLUSTER_ACTION.",
        "Advertises versions 0 to 3, so that every client chooses one that it may use.",
    ),
    Known(
        Reason.BROKERS,
        r"FindCoordinator v6 share partition ",
        "Tells other brokers which one stores a share partition's state (key type 2).",
        "INVALID_REQUEST.",
    ),
    Known(
        Reason.BROKERS,
        r"Fetch v18 .*last.fetched.epoch",
        "Tells a follower where its log diverges, from `LastFetchedEpoch` in Fetch.",
        "Ignores the field. Consumers use OffsetForLeaderEpoch.",
    ),
    Known(
        Reason.BROKERS,
        r"^aborted_by_administrator \| \w+ v\d+ (after )?commit ",
        "Accepts commit markers in WriteTxnMarkers, which the coordinators on other brokers send.",
        "INVALID_REQUEST.",
    ),
    Known(
        Reason.LIMIT,
        r"Fetch v18 session -?\d+ epoch 0 \| session_id ",
        "Keeps up to 1,000 fetch sessions.",
        "Keeps none, like Kafka with `max.incremental.fetch.session.cache.slots=0`. Clients send full requests.",
    ),
    Known(
        Reason.DEFAULT,
        r"DescribeConfigs v4 default of \S+ \| results\.configs\.value ",
        "`max.message.bytes` is 1048588. Share groups start at `latest`, and use `read_uncommitted`.",
        "1048576, `earliest` and `read_committed`. [This table](#differences-of-the-library) has all such defaults.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"Produce v13 too few replicas ",
        "Acknowledges a record with `acks=all` although the topic has fewer replicas than `min.insync.replicas`.",
        "NOT_ENOUGH_REPLICAS.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"\| (Create|Describe|Delete)Acls v3 \{.*(\| -1 \| 42$|connection was closed)"
        r"|Produce v13 (garbage|unknown codec|damaged gzip) \| \S+error_code \| -1 \| 87$"
        r"|^share_sessions \| Share\w+ v2 unknown topic ",
        "Responds with UNKNOWN_SERVER_ERROR, or closes the connection, for an invalid ACL, records that cannot be "
        "decoded, or an unknown topic id in a share session.",
        "INVALID_REQUEST, INVALID_RECORD or UNKNOWN_TOPIC_ID.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"Fetch v18 (partition_)?max_bytes -1 ",
        "Responds with UNKNOWN_SERVER_ERROR to a Fetch with a negative byte limit.",
        "Returns one batch, as for a limit of 0.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"Produce v\d+ retry.*log_append_time_ms",
        "Returns the batch's own timestamp as the log append time of a retried batch, on a topic with CreateTime.",
        "Returns -1, as for the first attempt.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"ListOffsets v11 -3 after deleting all ",
        "Returns a deleted record as the one with the greatest timestamp.",
        "Returns no offset.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"_in_ongoing \| (DescribeTransactions v0 after )?InitProducerId v\d (next|later) epoch ",
        "Aborts the open transaction when InitProducerId names an epoch that no producer was given.",
        "Refuses the request, and the transaction continues.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"^aborted_by_administrator \| DescribeTransactions v0 after valid ",
        "Aborts a transaction in one partition for `kafka-transactions.sh abort`, but keeps it open, so that its "
        "producer can commit the rest.",
        "Aborts the whole transaction, and fences its producer.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"^lost_heartbeats \| ConsumerGroupHeartbeat v1 only partitions: .*retry \| assignment ",
        "Does not repeat a lost assignment to a member that lists its partitions at its previous epoch, unless the "
        "heartbeat is a full one. The new partitions stay unread.",
        "Repeats the assignment.",
    ),
    Known(
        Reason.DELIBERATE,
        r"^lost_heartbeats \| ConsumerGroupHeartbeat v1 nothing: ",
        "Fences a member that has missed a new epoch and lists no partitions, as librdkafka does after a timeout.",
        "Repeats the epoch and the assignment, so the member keeps its partitions.",
    ),
    Known(
        Reason.DELIBERATE,
        r"^(consumer_in_\w+|handover) \| ConsumerGroupHeartbeat v1 [^|]* \| assignment \| \"<default>\" ",
        "Sends an assignment once, and again only in response to a full heartbeat.",
        "Repeats it until the member lists exactly these partitions, and in response to that list, because any "
        "response may have been lost.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"^migrated_members \| SyncGroup v5 the last instance ",
        "Makes a group classic again without a rebalance when a static member replaces the last one with the consumer "
        "protocol. No member is told that it is the leader, which has to watch for new partitions.",
        "Starts a rebalance.",
    ),
    Known(
        Reason.KAFKA_BUG,
        r"^migrated_members \| ConsumerGroupHeartbeat v1 cooperative-sticky ",
        "Takes librdkafka's `cooperative-sticky` for a custom assignor, because its assignments have user data, and "
        "refuses to upgrade the group.",
        "Upgrades it.",
    ),
    Known(
        Reason.DELIBERATE,
        r'error_message \| (null|"<default>") \| "<message>"$',
        "Sends many errors without a message.",
        "Adds a message that says what to do.",
    ),
    Known(
        Reason.DELIBERATE,
        r"Produce v[012] ",
        "Advertises Produce 0 to 2, without which librdkafka does not compress, but closes the connection of a client "
        "that sends them.",
        "Advertises them too, and responds with UNSUPPORTED_FOR_MESSAGE_FORMAT.",
    ),
    Known(
        Reason.DELIBERATE,
        r"^users \| AlterUserScramCredentials v0 valid ",
        "Lets an anonymous client create the first user, and lets an administrator delete its own user or permissions.",
        "INVALID_REQUEST, because the client would lock itself out: once there is a user, all clients must log in.",
    ),
    Known(
        Reason.DELIBERATE,
        r"ApiVersions v4 key 1000\d ",
        "Has no APIs with keys from 10000.",
        "Advertises its [extension APIs](../decisions.md#10-extension-apis-carry-what-the-kafka-protocol-cannot), "
        "which Kafka clients ignore.",
    ),
    Known(
        Reason.MISSING,
        r"ApiVersions v4 (key 8[89] |\w+ streams\.version )",
        "Has streams groups (`group.protocol=streams`, KIP-1071).",
        "Has none. Kafka Streams works with its default, the classic protocol.",
    ),
    Known(
        Reason.DELIBERATE,
        r"^classic_in_upgraded \| ConsumerGroupDescribe v1 after LeaveGroup .*\.(assignment_epoch|group_state) "
        r"|^consumer_in_away \| ConsumerGroupDescribe v1 after JoinGroup v9 stranger \| \S+assignment\.",
        "Reassigns partitions only in a heartbeat: a consumer group is Assigning after a member has left, and a static "
        "member that is away keeps partitions that its target gives to others.",
        "Reassigns them at once, because members in other processes have no coordinator to wait for.",
    ),
    Known(
        Reason.MISSING,
        r"Metadata v\d+ internal |DescribeTransactions .*__consumer_offsets",
        "Serves `__consumer_offsets`, and lists it among a transaction's partitions.",
        "Does not serve its internal logs. Tools that read that topic, such as Burrow, do not work; those that use "
        "OffsetFetch do.",
    ),
    Known(
        Reason.DELIBERATE,
        r"Metadata v13 created ",
        "Reports an automatically created topic as unknown in the first response.",
        "Describes it in the first response, which saves a client's first send about 100 ms.",
    ),
)


def explanation(line: str) -> Known | None:
    """Return the first entry that matches a line of `recordings/differences`, if any."""
    for difference in KNOWN:
        if re.search(difference.pattern, line):
            return difference
    return None
