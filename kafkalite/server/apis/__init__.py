"""The table of handlers. ApiVersions lists the APIs in it."""

from collections.abc import Mapping
from typing import Final

from kafkalite.formats.schemas.apis import APIS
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
from kafkalite.server.apis.add_offsets_to_txn import add_offsets_to_txn
from kafkalite.server.apis.add_partitions_to_txn import add_partitions_to_txn
from kafkalite.server.apis.alter_client_quotas import alter_client_quotas
from kafkalite.server.apis.alter_configs import alter_configs
from kafkalite.server.apis.alter_share_group_offsets import alter_share_group_offsets
from kafkalite.server.apis.alter_user_scram_credentials import alter_user_scram_credentials
from kafkalite.server.apis.api_versions import ApiVersions
from kafkalite.server.apis.consumer_group_describe import consumer_group_describe
from kafkalite.server.apis.consumer_group_heartbeat import consumer_group_heartbeat
from kafkalite.server.apis.create_acls import create_acls
from kafkalite.server.apis.create_partitions import create_partitions
from kafkalite.server.apis.create_topics import create_topics
from kafkalite.server.apis.delete_acls import delete_acls
from kafkalite.server.apis.delete_groups import delete_groups
from kafkalite.server.apis.delete_records import delete_records
from kafkalite.server.apis.delete_share_group_offsets import delete_share_group_offsets
from kafkalite.server.apis.delete_topics import delete_topics
from kafkalite.server.apis.describe_acls import describe_acls
from kafkalite.server.apis.describe_client_quotas import describe_client_quotas
from kafkalite.server.apis.describe_cluster import describe_cluster
from kafkalite.server.apis.describe_configs import describe_configs
from kafkalite.server.apis.describe_groups import describe_groups
from kafkalite.server.apis.describe_log_dirs import describe_log_dirs
from kafkalite.server.apis.describe_producers import describe_producers
from kafkalite.server.apis.describe_quorum import describe_quorum
from kafkalite.server.apis.describe_share_group_offsets import describe_share_group_offsets
from kafkalite.server.apis.describe_topic_partitions import describe_topic_partitions
from kafkalite.server.apis.describe_transactions import describe_transactions
from kafkalite.server.apis.describe_user_scram_credentials import describe_user_scram_credentials
from kafkalite.server.apis.elect_leaders import elect_leaders
from kafkalite.server.apis.end_txn import end_txn
from kafkalite.server.apis.fetch import fetch
from kafkalite.server.apis.find_coordinator import find_coordinator
from kafkalite.server.apis.heartbeat import heartbeat
from kafkalite.server.apis.incremental_alter_configs import incremental_alter_configs
from kafkalite.server.apis.init_producer_id import init_producer_id
from kafkalite.server.apis.join_group import join_group
from kafkalite.server.apis.leave_group import leave_group
from kafkalite.server.apis.list_config_resources import list_config_resources
from kafkalite.server.apis.list_groups import list_groups
from kafkalite.server.apis.list_offsets import list_offsets
from kafkalite.server.apis.list_transactions import list_transactions
from kafkalite.server.apis.metadata import metadata
from kafkalite.server.apis.offset_commit import offset_commit
from kafkalite.server.apis.offset_delete import offset_delete
from kafkalite.server.apis.offset_fetch import offset_fetch
from kafkalite.server.apis.offset_for_leader_epoch import offset_for_leader_epoch
from kafkalite.server.apis.produce import produce
from kafkalite.server.apis.sasl_authenticate import sasl_authenticate
from kafkalite.server.apis.sasl_handshake import sasl_handshake
from kafkalite.server.apis.share_acknowledge import share_acknowledge
from kafkalite.server.apis.share_fetch import share_fetch
from kafkalite.server.apis.share_group_describe import share_group_describe
from kafkalite.server.apis.share_group_heartbeat import share_group_heartbeat
from kafkalite.server.apis.sync_group import sync_group
from kafkalite.server.apis.txn_offset_commit import txn_offset_commit
from kafkalite.server.forwarding import Handler, forwarded

"""Takes a request and returns its response. It returns None for no response, or a function that waits for the response
while the connection takes the next request.
"""

_HANDLERS: Final[Mapping[int, Handler]] = {
    PRODUCE.key: produce,
    FETCH.key: fetch,
    LIST_OFFSETS.key: list_offsets,
    METADATA.key: metadata,
    FIND_COORDINATOR.key: find_coordinator,
    INIT_PRODUCER_ID.key: init_producer_id,
    OFFSET_FOR_LEADER_EPOCH.key: offset_for_leader_epoch,
    JOIN_GROUP.key: join_group,
    SYNC_GROUP.key: sync_group,
    HEARTBEAT.key: heartbeat,
    LEAVE_GROUP.key: leave_group,
    CONSUMER_GROUP_HEARTBEAT.key: consumer_group_heartbeat,
    CONSUMER_GROUP_DESCRIBE.key: consumer_group_describe,
    OFFSET_COMMIT.key: offset_commit,
    OFFSET_FETCH.key: offset_fetch,
    OFFSET_DELETE.key: offset_delete,
    LIST_GROUPS.key: list_groups,
    DESCRIBE_GROUPS.key: describe_groups,
    DELETE_GROUPS.key: delete_groups,
    CREATE_TOPICS.key: create_topics,
    DELETE_TOPICS.key: delete_topics,
    CREATE_PARTITIONS.key: create_partitions,
    DELETE_RECORDS.key: delete_records,
    DESCRIBE_CONFIGS.key: describe_configs,
    ALTER_CONFIGS.key: alter_configs,
    INCREMENTAL_ALTER_CONFIGS.key: incremental_alter_configs,
    LIST_CONFIG_RESOURCES.key: list_config_resources,
    DESCRIBE_CLUSTER.key: describe_cluster,
    DESCRIBE_QUORUM.key: describe_quorum,
    ELECT_LEADERS.key: elect_leaders,
    DESCRIBE_TOPIC_PARTITIONS.key: describe_topic_partitions,
    DESCRIBE_LOG_DIRS.key: describe_log_dirs,
    DESCRIBE_PRODUCERS.key: describe_producers,
    ADD_PARTITIONS_TO_TXN.key: add_partitions_to_txn,
    ADD_OFFSETS_TO_TXN.key: add_offsets_to_txn,
    TXN_OFFSET_COMMIT.key: txn_offset_commit,
    END_TXN.key: end_txn,
    LIST_TRANSACTIONS.key: list_transactions,
    DESCRIBE_TRANSACTIONS.key: describe_transactions,
    SHARE_GROUP_HEARTBEAT.key: share_group_heartbeat,
    SHARE_GROUP_DESCRIBE.key: share_group_describe,
    SHARE_FETCH.key: share_fetch,
    SHARE_ACKNOWLEDGE.key: share_acknowledge,
    DESCRIBE_SHARE_GROUP_OFFSETS.key: describe_share_group_offsets,
    ALTER_SHARE_GROUP_OFFSETS.key: alter_share_group_offsets,
    DELETE_SHARE_GROUP_OFFSETS.key: delete_share_group_offsets,
    SASL_HANDSHAKE.key: sasl_handshake,
    SASL_AUTHENTICATE.key: sasl_authenticate,
    DESCRIBE_USER_SCRAM_CREDENTIALS.key: describe_user_scram_credentials,
    ALTER_USER_SCRAM_CREDENTIALS.key: alter_user_scram_credentials,
    DESCRIBE_ACLS.key: describe_acls,
    DESCRIBE_CLIENT_QUOTAS.key: describe_client_quotas,
    ALTER_CLIENT_QUOTAS.key: alter_client_quotas,
    DELETE_ACLS.key: delete_acls,
    CREATE_ACLS.key: create_acls,
}

_FORWARDED: Final = (ALTER_CONFIGS, INCREMENTAL_ALTER_CONFIGS, ALTER_CLIENT_QUOTAS, CREATE_ACLS, DELETE_ACLS)
"""The changes that clients send to any broker. They send all others to the controller or to a coordinator."""
HANDLERS: Final[Mapping[int, Handler]] = {
    **_HANDLERS,
    **{api.key: forwarded(api, _HANDLERS[api.key]) for api in _FORWARDED},
    API_VERSIONS.key: ApiVersions(APIS[key] for key in sorted({*_HANDLERS, API_VERSIONS.key})),
}
"""The handler of each API, by its key."""
