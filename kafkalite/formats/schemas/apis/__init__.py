"""The requests and responses of Kafka's protocol, one file for each API. Each file ends with the API's row."""

from collections.abc import Mapping
from typing import Final

from kafkalite.formats.schemas.api import Api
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

APIS: Final[Mapping[int, Api]] = {
    api.key: api
    for api in (
        PRODUCE,
        FETCH,
        LIST_OFFSETS,
        METADATA,
        OFFSET_COMMIT,
        OFFSET_FETCH,
        FIND_COORDINATOR,
        JOIN_GROUP,
        HEARTBEAT,
        LEAVE_GROUP,
        SYNC_GROUP,
        DESCRIBE_GROUPS,
        LIST_GROUPS,
        SASL_HANDSHAKE,
        API_VERSIONS,
        CREATE_TOPICS,
        DELETE_TOPICS,
        DELETE_RECORDS,
        INIT_PRODUCER_ID,
        OFFSET_FOR_LEADER_EPOCH,
        ADD_PARTITIONS_TO_TXN,
        ADD_OFFSETS_TO_TXN,
        END_TXN,
        TXN_OFFSET_COMMIT,
        DESCRIBE_ACLS,
        CREATE_ACLS,
        DELETE_ACLS,
        DESCRIBE_CONFIGS,
        ALTER_CONFIGS,
        DESCRIBE_LOG_DIRS,
        SASL_AUTHENTICATE,
        CREATE_PARTITIONS,
        DELETE_GROUPS,
        ELECT_LEADERS,
        INCREMENTAL_ALTER_CONFIGS,
        OFFSET_DELETE,
        DESCRIBE_CLIENT_QUOTAS,
        ALTER_CLIENT_QUOTAS,
        DESCRIBE_USER_SCRAM_CREDENTIALS,
        ALTER_USER_SCRAM_CREDENTIALS,
        DESCRIBE_QUORUM,
        DESCRIBE_CLUSTER,
        DESCRIBE_PRODUCERS,
        DESCRIBE_TRANSACTIONS,
        LIST_TRANSACTIONS,
        CONSUMER_GROUP_HEARTBEAT,
        CONSUMER_GROUP_DESCRIBE,
        LIST_CONFIG_RESOURCES,
        DESCRIBE_TOPIC_PARTITIONS,
        SHARE_GROUP_HEARTBEAT,
        SHARE_GROUP_DESCRIBE,
        SHARE_FETCH,
        SHARE_ACKNOWLEDGE,
        DESCRIBE_SHARE_GROUP_OFFSETS,
        ALTER_SHARE_GROUP_OFFSETS,
        DELETE_SHARE_GROUP_OFFSETS,
    )
}
"""All APIs by key."""
