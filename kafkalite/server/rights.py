"""Which rights each API needs: one table. A request of an API without a row ends the connection.

A row has one operation for each type of resource that the API touches. Handlers name the resource (`Call.topic`,
`Call.check`, `Call.allows`), and the operation is looked up here. A client may always do what has an empty row.
"""

from collections.abc import Mapping
from typing import Final

from kafkalite.formats.schemas.apis.add_offsets_to_txn import ADD_OFFSETS_TO_TXN
from kafkalite.formats.schemas.apis.add_partitions_to_txn import ADD_PARTITIONS_TO_TXN
from kafkalite.formats.schemas.apis.alter_client_quotas import ALTER_CLIENT_QUOTAS
from kafkalite.formats.schemas.apis.alter_configs import ALTER_CONFIGS
from kafkalite.formats.schemas.apis.alter_share_group_offsets import ALTER_SHARE_GROUP_OFFSETS
from kafkalite.formats.schemas.apis.alter_user_scram_credentials import ALTER_USER_SCRAM_CREDENTIALS
from kafkalite.formats.schemas.apis.api_versions import API_VERSIONS
from kafkalite.formats.schemas.apis.consumer_group_describe import CONSUMER_GROUP_DESCRIBE
from kafkalite.formats.schemas.apis.consumer_group_heartbeat import CONSUMER_GROUP_HEARTBEAT
from kafkalite.formats.schemas.apis.create_acls import CREATE_ACLS
from kafkalite.formats.schemas.apis.create_partitions import CREATE_PARTITIONS
from kafkalite.formats.schemas.apis.create_topics import CREATE_TOPICS
from kafkalite.formats.schemas.apis.delete_acls import DELETE_ACLS
from kafkalite.formats.schemas.apis.delete_groups import DELETE_GROUPS
from kafkalite.formats.schemas.apis.delete_records import DELETE_RECORDS
from kafkalite.formats.schemas.apis.delete_share_group_offsets import DELETE_SHARE_GROUP_OFFSETS
from kafkalite.formats.schemas.apis.delete_topics import DELETE_TOPICS
from kafkalite.formats.schemas.apis.describe_acls import DESCRIBE_ACLS
from kafkalite.formats.schemas.apis.describe_client_quotas import DESCRIBE_CLIENT_QUOTAS
from kafkalite.formats.schemas.apis.describe_cluster import DESCRIBE_CLUSTER
from kafkalite.formats.schemas.apis.describe_configs import DESCRIBE_CONFIGS
from kafkalite.formats.schemas.apis.describe_groups import DESCRIBE_GROUPS
from kafkalite.formats.schemas.apis.describe_log_dirs import DESCRIBE_LOG_DIRS
from kafkalite.formats.schemas.apis.describe_producers import DESCRIBE_PRODUCERS
from kafkalite.formats.schemas.apis.describe_quorum import DESCRIBE_QUORUM
from kafkalite.formats.schemas.apis.describe_share_group_offsets import DESCRIBE_SHARE_GROUP_OFFSETS
from kafkalite.formats.schemas.apis.describe_topic_partitions import DESCRIBE_TOPIC_PARTITIONS
from kafkalite.formats.schemas.apis.describe_transactions import DESCRIBE_TRANSACTIONS
from kafkalite.formats.schemas.apis.describe_user_scram_credentials import DESCRIBE_USER_SCRAM_CREDENTIALS
from kafkalite.formats.schemas.apis.elect_leaders import ELECT_LEADERS
from kafkalite.formats.schemas.apis.end_txn import END_TXN
from kafkalite.formats.schemas.apis.fetch import FETCH
from kafkalite.formats.schemas.apis.find_coordinator import FIND_COORDINATOR
from kafkalite.formats.schemas.apis.heartbeat import HEARTBEAT
from kafkalite.formats.schemas.apis.incremental_alter_configs import INCREMENTAL_ALTER_CONFIGS
from kafkalite.formats.schemas.apis.init_producer_id import INIT_PRODUCER_ID
from kafkalite.formats.schemas.apis.join_group import JOIN_GROUP
from kafkalite.formats.schemas.apis.leave_group import LEAVE_GROUP
from kafkalite.formats.schemas.apis.list_config_resources import LIST_CONFIG_RESOURCES
from kafkalite.formats.schemas.apis.list_groups import LIST_GROUPS
from kafkalite.formats.schemas.apis.list_offsets import LIST_OFFSETS
from kafkalite.formats.schemas.apis.list_transactions import LIST_TRANSACTIONS
from kafkalite.formats.schemas.apis.metadata import METADATA
from kafkalite.formats.schemas.apis.offset_commit import OFFSET_COMMIT
from kafkalite.formats.schemas.apis.offset_delete import OFFSET_DELETE
from kafkalite.formats.schemas.apis.offset_fetch import OFFSET_FETCH
from kafkalite.formats.schemas.apis.offset_for_leader_epoch import OFFSET_FOR_LEADER_EPOCH
from kafkalite.formats.schemas.apis.produce import PRODUCE
from kafkalite.formats.schemas.apis.sasl_authenticate import SASL_AUTHENTICATE
from kafkalite.formats.schemas.apis.sasl_handshake import SASL_HANDSHAKE
from kafkalite.formats.schemas.apis.share_acknowledge import SHARE_ACKNOWLEDGE
from kafkalite.formats.schemas.apis.share_fetch import SHARE_FETCH
from kafkalite.formats.schemas.apis.share_group_describe import SHARE_GROUP_DESCRIBE
from kafkalite.formats.schemas.apis.share_group_heartbeat import SHARE_GROUP_HEARTBEAT
from kafkalite.formats.schemas.apis.sync_group import SYNC_GROUP
from kafkalite.formats.schemas.apis.txn_offset_commit import TXN_OFFSET_COMMIT
from kafkalite.model import AclOperation, ResourceType

Rights = Mapping[ResourceType, AclOperation]

RIGHTS: Final[Mapping[int, Rights]] = {
    API_VERSIONS.key: {},
    SASL_HANDSHAKE.key: {},
    SASL_AUTHENTICATE.key: {},
    # Records
    PRODUCE.key: {"TOPIC": "WRITE", "TRANSACTIONAL_ID": "WRITE"},
    FETCH.key: {"TOPIC": "READ"},
    LIST_OFFSETS.key: {"TOPIC": "DESCRIBE"},
    OFFSET_FOR_LEADER_EPOCH.key: {"TOPIC": "DESCRIBE"},
    DELETE_RECORDS.key: {"TOPIC": "DELETE"},
    DESCRIBE_PRODUCERS.key: {"TOPIC": "READ"},
    # Topics. To create one, the right CREATE to the cluster is enough: see `Call.check_creation`.
    METADATA.key: {"TOPIC": "DESCRIBE"},
    DESCRIBE_TOPIC_PARTITIONS.key: {"TOPIC": "DESCRIBE"},
    CREATE_TOPICS.key: {"TOPIC": "CREATE", "CLUSTER": "CREATE"},
    CREATE_PARTITIONS.key: {"TOPIC": "ALTER"},
    DELETE_TOPICS.key: {"TOPIC": "DELETE"},
    DESCRIBE_CONFIGS.key: {"TOPIC": "DESCRIBE_CONFIGS", "CLUSTER": "DESCRIBE_CONFIGS"},
    ALTER_CONFIGS.key: {"TOPIC": "ALTER_CONFIGS", "CLUSTER": "ALTER_CONFIGS"},
    INCREMENTAL_ALTER_CONFIGS.key: {"TOPIC": "ALTER_CONFIGS", "CLUSTER": "ALTER_CONFIGS"},
    # Groups
    FIND_COORDINATOR.key: {"GROUP": "DESCRIBE", "TRANSACTIONAL_ID": "DESCRIBE"},
    JOIN_GROUP.key: {"GROUP": "READ"},
    SYNC_GROUP.key: {"GROUP": "READ"},
    HEARTBEAT.key: {"GROUP": "READ"},
    LEAVE_GROUP.key: {"GROUP": "READ"},
    CONSUMER_GROUP_HEARTBEAT.key: {"GROUP": "READ", "TOPIC": "DESCRIBE"},
    CONSUMER_GROUP_DESCRIBE.key: {"GROUP": "DESCRIBE", "TOPIC": "DESCRIBE"},
    OFFSET_COMMIT.key: {"GROUP": "READ", "TOPIC": "READ"},
    OFFSET_FETCH.key: {"GROUP": "DESCRIBE", "TOPIC": "DESCRIBE"},
    OFFSET_DELETE.key: {"GROUP": "DELETE", "TOPIC": "READ"},
    LIST_GROUPS.key: {"GROUP": "DESCRIBE", "CLUSTER": "DESCRIBE"},
    DESCRIBE_GROUPS.key: {"GROUP": "DESCRIBE"},
    DELETE_GROUPS.key: {"GROUP": "DELETE"},
    # Share groups
    SHARE_GROUP_HEARTBEAT.key: {"GROUP": "READ", "TOPIC": "DESCRIBE"},
    SHARE_GROUP_DESCRIBE.key: {"GROUP": "DESCRIBE", "TOPIC": "DESCRIBE"},
    SHARE_FETCH.key: {"GROUP": "READ", "TOPIC": "READ"},
    SHARE_ACKNOWLEDGE.key: {"GROUP": "READ", "TOPIC": "READ"},
    DESCRIBE_SHARE_GROUP_OFFSETS.key: {"GROUP": "DESCRIBE", "TOPIC": "DESCRIBE"},
    ALTER_SHARE_GROUP_OFFSETS.key: {"GROUP": "READ", "TOPIC": "READ"},
    DELETE_SHARE_GROUP_OFFSETS.key: {"GROUP": "DELETE", "TOPIC": "READ"},
    # Transactions
    INIT_PRODUCER_ID.key: {"TRANSACTIONAL_ID": "WRITE", "CLUSTER": "IDEMPOTENT_WRITE", "TOPIC": "WRITE"},
    ADD_PARTITIONS_TO_TXN.key: {"TRANSACTIONAL_ID": "WRITE", "TOPIC": "WRITE"},
    ADD_OFFSETS_TO_TXN.key: {"TRANSACTIONAL_ID": "WRITE", "GROUP": "READ"},
    TXN_OFFSET_COMMIT.key: {"TRANSACTIONAL_ID": "WRITE", "GROUP": "READ", "TOPIC": "READ"},
    END_TXN.key: {"TRANSACTIONAL_ID": "WRITE"},
    LIST_TRANSACTIONS.key: {"TRANSACTIONAL_ID": "DESCRIBE"},
    DESCRIBE_TRANSACTIONS.key: {"TRANSACTIONAL_ID": "DESCRIBE", "TOPIC": "DESCRIBE"},
    # The server
    DESCRIBE_CLUSTER.key: {},
    DESCRIBE_QUORUM.key: {"CLUSTER": "DESCRIBE"},
    DESCRIBE_LOG_DIRS.key: {"CLUSTER": "DESCRIBE"},
    LIST_CONFIG_RESOURCES.key: {"CLUSTER": "DESCRIBE_CONFIGS"},
    ELECT_LEADERS.key: {"CLUSTER": "ALTER"},
    DESCRIBE_USER_SCRAM_CREDENTIALS.key: {"CLUSTER": "DESCRIBE"},
    ALTER_USER_SCRAM_CREDENTIALS.key: {"CLUSTER": "ALTER"},
    DESCRIBE_ACLS.key: {"CLUSTER": "DESCRIBE"},
    CREATE_ACLS.key: {"CLUSTER": "ALTER"},
    DELETE_ACLS.key: {"CLUSTER": "ALTER"},
    DESCRIBE_CLIENT_QUOTAS.key: {"CLUSTER": "DESCRIBE_CONFIGS"},
    ALTER_CLIENT_QUOTAS.key: {"CLUSTER": "ALTER_CONFIGS"},
}
"""The rights that Kafka asks for, by the key of the API."""

REFUSALS: Final[Mapping[ResourceType, int]] = {
    "TOPIC": 29,
    "GROUP": 30,
    "CLUSTER": 31,
    "TRANSACTIONAL_ID": 53,
}
"""Kafka's error codes for a missing right: TOPIC_AUTHORIZATION_FAILED and so on."""

OPERATIONS: Final[Mapping[AclOperation, int]] = {
    "ALL": 2,
    "READ": 3,
    "WRITE": 4,
    "CREATE": 5,
    "DELETE": 6,
    "ALTER": 7,
    "DESCRIBE": 8,
    "CLUSTER_ACTION": 9,
    "DESCRIBE_CONFIGS": 10,
    "ALTER_CONFIGS": 11,
    "IDEMPOTENT_WRITE": 12,
    "CREATE_TOKENS": 13,
    "DESCRIBE_TOKENS": 14,
    "TWO_PHASE_COMMIT": 15,
}
"""Kafka's numbers."""

NOT_ASKED: Final = -(2**31)
"""The rights in an answer to a client that did not ask for them."""
