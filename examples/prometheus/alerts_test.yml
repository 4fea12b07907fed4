# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a single missed scrape is ignored
    interval: 1m
    input_series:
      - series: 'up{job="kafkalite-shop", instance="a"}'
        values: 1 0 1 0x9
      - series: 'up{job="kafkalite-shop", instance="b"}'
        values: 1x12
      - series: 'up{job="web", instance="w"}'
        values: 0x12
    alert_rule_test:
      - {alertname: KafkaliteDown, eval_time: 1m, exp_alerts: []}
      - alertname: KafkaliteDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: kafkalite-shop, instance: a}
            exp_annotations:
              summary: a cannot be scraped. Check the process and its log.
  - name: only the failed host
    interval: 1m
    input_series:
      - series: 'kafkalite_live{job="kafkalite-shop", instance="a"}'
        values: 1 1 0x9
      - series: 'kafkalite_live{job="kafkalite-shop", instance="b"}'
        values: 1x11
    alert_rule_test:
      - {alertname: KafkaliteNotLive, eval_time: 2m, exp_alerts: []}
      - alertname: KafkaliteNotLive
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: kafkalite-shop, instance: a}
            exp_annotations:
              summary: a is stuck or its store has failed. /healthz has the reason.
  - name: a failed host has its own alert
    interval: 1m
    input_series:
      - series: 'kafkalite_ready{job="kafkalite-shop", instance="a"}'
        values: 0x20
      - series: 'kafkalite_live{job="kafkalite-shop", instance="a"}'
        values: 1x20
      - series: 'kafkalite_ready{job="kafkalite-shop", instance="b"}'
        values: 0x20
      - series: 'kafkalite_live{job="kafkalite-shop", instance="b"}'
        values: 0x20
    alert_rule_test:
      - {alertname: KafkaliteNotReady, eval_time: 9m, exp_alerts: []}
      - alertname: KafkaliteNotReady
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, instance: a}
            exp_annotations:
              summary: a is not ready. /readyz has the reason.
  - name: a failover is ignored
    interval: 1m
    input_series:
      - series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafkalite-shop", instance="a"}'
        values: 1 0x10
      - series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafkalite-shop", instance="b"}'
        values: 0 0 1 1 1 0x6
    alert_rule_test:
      - {alertname: KafkaliteNoSingleLeader, eval_time: 3m, exp_alerts: []}
      - alertname: KafkaliteNoSingleLeader
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: kafkalite-shop}
            exp_annotations:
              summary: kafkalite-shop has 0 leaders. Run kafkalite cluster status.
  - name: one isolated host is no outage
    interval: 1m
    input_series:
      - series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="kafkalite-shop", instance="a"}'
        values: 4x10
      - series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="kafkalite-shop", instance="b"}'
        values: 0x4 4x5
    alert_rule_test:
      - {alertname: KafkaliteOfflinePartitions, eval_time: 4m, exp_alerts: []}
      - alertname: KafkaliteOfflinePartitions
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: kafkalite-shop}
            exp_annotations:
              summary: 4 partitions of kafkalite-shop have no leader. Run kafkalite cluster status.
  - name: the leader is alone
    interval: 1m
    input_series:
      - series: 'kafka_server_replicamanager_underminisrpartitioncount{job="kafkalite-shop", instance="a"}'
        values: 0 0 4x8
      - series: 'kafka_server_replicamanager_underminisrpartitioncount{job="kafkalite-shop", instance="b"}'
        values: 0x10
    alert_rule_test:
      - {alertname: KafkaliteUnderMinIsr, eval_time: 2m, exp_alerts: []}
      - alertname: KafkaliteUnderMinIsr
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: kafkalite-shop}
            exp_annotations:
              summary: kafkalite-shop rejects appends. Start a second replica.
  - name: it continues across a failover
    interval: 1m
    input_series:
      - series: 'kafka_server_replicamanager_underreplicatedpartitions{job="kafkalite-shop", instance="a"}'
        values: 4x2 0x7
      - series: 'kafka_server_replicamanager_underreplicatedpartitions{job="kafkalite-shop", instance="b"}'
        values: 0x2 4x7
    alert_rule_test:
      - {alertname: KafkaliteUnderReplicatedPartitions, eval_time: 4m, exp_alerts: []}
      - alertname: KafkaliteUnderReplicatedPartitions
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop}
            exp_annotations:
              summary: A replica of kafkalite-shop is out of sync. Run kafkalite cluster status.
  - name: a rolling restart is ignored
    interval: 1m
    input_series:
      - series: 'kafka_server_replicamanager_isrshrinks_total{job="kafkalite-shop", instance="a"}'
        values: 0x30 1 2 3x30 4+1x10
    alert_rule_test:
      - {alertname: KafkaliteIsrFlapping, eval_time: 40m, exp_alerts: []}
      - alertname: KafkaliteIsrFlapping
        eval_time: 72m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop}
            exp_annotations:
              summary: Replicas of kafkalite-shop keep falling out of sync. Check their disks and the network.
  - name: the elections of all hosts count
    interval: 1m
    input_series:
      - series: 'kafka_controller_controllerstats_leaderelectionrateandtimems_count{job="kafkalite-shop", instance="a"}'
        values: 0x30 1x30 2 3 4 5x9
      - series: 'kafka_controller_controllerstats_leaderelectionrateandtimems_count{job="kafkalite-shop", instance="b"}'
        values: 0x32 1x28 2 3 4 5x9
    alert_rule_test:
      - {alertname: KafkaliteFrequentElections, eval_time: 40m, exp_alerts: []}
      - alertname: KafkaliteFrequentElections
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop}
            exp_annotations:
              summary: The leader of kafkalite-shop keeps changing. Check the logs of its hosts.
  - name: long polls are ignored
    interval: 1m
    input_series:
      - series: 'kafka_network_requestmetrics_totaltimems{job="kafkalite-shop", instance="a", request="Produce", quantile="0.99"}'
        values: 20x4 900x20
      - series: 'kafka_network_requestmetrics_totaltimems{job="kafkalite-shop", instance="a", request="Fetch", quantile="0.99"}'
        values: 900x25
    alert_rule_test:
      - {alertname: KafkaliteSlowAppends, eval_time: 12m, exp_alerts: []}
      - alertname: KafkaliteSlowAppends
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, instance: a, request: Produce, quantile: "0.99"}
            exp_annotations:
              summary: The p99 latency of Produce on a is high. Check the flush latency.
  - name: routine errors are ignored
    interval: 1m
    input_series:
      - series: 'kafka_network_requestmetrics_errors_total{job="kafkalite-shop", instance="a", request="Produce", error="KAFKA_STORAGE_ERROR"}'
        values: 1x9 2+1x5
      - series: 'kafka_network_requestmetrics_errors_total{job="kafkalite-shop", instance="a", request="Produce", error="NOT_LEADER_OR_FOLLOWER"}'
        values: 0+9x15
    alert_rule_test:
      - {alertname: KafkaliteServerErrors, eval_time: 8m, exp_alerts: []}
      - alertname: KafkaliteServerErrors
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, instance: a, error: KAFKA_STORAGE_ERROR}
            exp_annotations:
              summary: a responds with KAFKA_STORAGE_ERROR. Check its log.
  - name: once for all replicas, and not for a group that catches up
    interval: 1m
    input_series:
      - series: 'kafka_consumergroup_lag_sum{job="kafkalite-shop", instance="a", consumergroup="billing", topic="orders"}'
        values: 2000+100x30
      - series: 'kafka_consumergroup_lag_sum{job="kafkalite-shop", instance="b", consumergroup="billing", topic="orders"}'
        values: 2000+100x30
      - series: 'kafka_consumergroup_lag_sum{job="kafkalite-shop", instance="a", consumergroup="replay", topic="orders"}'
        values: 90000-100x30
    alert_rule_test:
      - {alertname: KafkaliteConsumerLagGrowing, eval_time: 10m, exp_alerts: []}
      - alertname: KafkaliteConsumerLagGrowing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, consumergroup: billing, topic: orders}
            exp_annotations:
              summary: billing cannot keep up with orders. Add members, or speed them up.
  - name: below a tenth
    interval: 1m
    input_series:
      - series: 'kafkalite_disk_free_bytes{job="kafkalite-shop", instance="a"}'
        values: 11x9 9x10
      - series: 'kafkalite_disk_size_bytes{job="kafkalite-shop", instance="a"}'
        values: 100x20
    alert_rule_test:
      - {alertname: KafkaliteDiskAlmostFull, eval_time: 9m, exp_alerts: []}
      - alertname: KafkaliteDiskAlmostFull
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: kafkalite-shop, instance: a}
            exp_annotations:
              summary: The disk of a is over 90% full. Add space, or shorten the retention.
  - name: the bucket is unreachable
    interval: 1m
    input_series:
      - series: 'kafkalite_backup_lag_seconds{job="kafkalite-shop", instance="a"}'
        values: 0+60x20
    alert_rule_test:
      - {alertname: KafkaliteBackupLagging, eval_time: 8m, exp_alerts: []}
      - alertname: KafkaliteBackupLagging
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: kafkalite-shop, instance: a}
            exp_annotations:
              summary: The backup of a is behind. Check the uploader's log and the bucket.
  - name: a stall that lasts, once for all replicas
    interval: 1m
    input_series:
      - series: 'kafkalite_consumergroup_stalled_seconds{job="kafkalite-shop", instance="a", consumergroup="billing"}'
        values: 0 60+60x9
      - series: 'kafkalite_consumergroup_stalled_seconds{job="kafkalite-shop", instance="b", consumergroup="billing"}'
        values: 0 60+60x9
      - series: 'kafkalite_consumergroup_stalled_seconds{job="kafkalite-shop", instance="a", consumergroup="slow"}'
        values: 0 0 0 70 0x6
    alert_rule_test:
      - {alertname: KafkaliteGroupStalled, eval_time: 2m, exp_alerts: []}
      - alertname: KafkaliteGroupStalled
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, consumergroup: billing}
            exp_annotations:
              summary: billing has lag and makes no progress. Run kafkalite group describe.
  - name: only the group that nobody reads for
    interval: 1m
    input_series:
      - series: 'kafka_consumergroup_lag_sum{job="kafkalite-shop", consumergroup="billing", topic="orders"}'
        values: 5x20
      - series: 'kafka_consumergroup_members{job="kafkalite-shop", consumergroup="billing"}'
        values: 0x20
      - series: 'kafka_consumergroup_current_offset_sum{job="kafkalite-shop", consumergroup="billing", topic="orders"}'
        values: 7x20
      - series: 'kafka_consumergroup_lag_sum{job="kafkalite-shop", consumergroup="finished", topic="orders"}'
        values: 0x20
      - series: 'kafka_consumergroup_members{job="kafkalite-shop", consumergroup="finished"}'
        values: 0x20
      - series: 'kafka_consumergroup_current_offset_sum{job="kafkalite-shop", consumergroup="finished", topic="orders"}'
        values: 12x20
      - series: 'kafka_consumergroup_lag_sum{job="kafkalite-shop", consumergroup="running", topic="orders"}'
        values: 5x20
      - series: 'kafka_consumergroup_members{job="kafkalite-shop", consumergroup="running"}'
        values: 1x20
      - series: 'kafka_consumergroup_current_offset_sum{job="kafkalite-shop", consumergroup="running", topic="orders"}'
        values: 7x20
      - series: 'kafka_consumergroup_lag_sum{job="kafkalite-shop", consumergroup="assigned", topic="orders"}'
        values: 5x20
      - series: 'kafka_consumergroup_members{job="kafkalite-shop", consumergroup="assigned"}'
        values: 0x20
      - series: 'kafka_consumergroup_current_offset_sum{job="kafkalite-shop", consumergroup="assigned", topic="orders"}'
        values: 7+3x20
    alert_rule_test:
      - {alertname: KafkaliteGroupWithoutMembers, eval_time: 9m, exp_alerts: []}
      - alertname: KafkaliteGroupWithoutMembers
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, consumergroup: billing}
            exp_annotations:
              summary: billing has lag and no members. Start its consumers, or delete the group.
  - name: new dead letters, but neither old ones nor failed tasks
    interval: 1m
    input_series:
      - series: 'up{job="kafkalite-shop", instance="a"}'
        values: 1x35
      - series: 'kafka_topic_partition_current_offset{job="kafkalite-shop", topic="orders.failed", partition="0"}'
        values: 0x4 1x30
      - series: 'kafka_topic_partition_current_offset{job="kafkalite-shop", topic="mail.dead-letters", partition="0"}'
        values: 9x35
      - series: 'kafka_topic_partition_current_offset{job="kafkalite-shop", topic="orders", partition="0"}'
        values: 0+9x35
      - series: 'kafka_topic_partition_current_offset{job="kafkalite-shop", topic="tasks.failed", partition="0"}'
        values: 0+1x35
      - series: 'kafkalite_tasks_failed{job="kafkalite-shop", prefix="tasks"}'
        values: 0+1x35
    alert_rule_test:
      - {alertname: KafkaliteDeadLetters, eval_time: 4m, exp_alerts: []}
      - {alertname: KafkaliteDeadLetters, eval_time: 30m, exp_alerts: []}
      - alertname: KafkaliteDeadLetters
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, topic: orders.failed}
            exp_annotations:
              summary: orders.failed has new dead letters. Fix their cause, and run kafkalite resend.
  - name: dead letters from before the first scrape of their topic
    interval: 1m
    input_series:
      - series: 'up{job="kafkalite-shop", instance="a"}'
        values: 1x40
      - series: 'kafka_topic_partition_current_offset{job="kafkalite-shop", topic="orders.dlq", partition="0"}'
        values: _x20 7x20
      - series: 'kafka_topic_partition_current_offset{job="kafkalite-shop", topic="mail.dlq", partition="0"}'
        values: _x20 0x20
    alert_rule_test:
      - {alertname: KafkaliteDeadLetters, eval_time: 38m, exp_alerts: []}
      - alertname: KafkaliteDeadLetters
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, topic: orders.dlq}
            exp_annotations:
              summary: orders.dlq has new dead letters. Fix their cause, and run kafkalite resend.
  - name: newly failed tasks, but not old ones
    interval: 1m
    input_series:
      - series: 'kafkalite_tasks_failed{job="kafkalite-shop", prefix="tasks"}'
        values: 4x4 6x30
    alert_rule_test:
      - {alertname: KafkaliteTasksFailed, eval_time: 4m, exp_alerts: []}
      - {alertname: KafkaliteTasksFailed, eval_time: 30m, exp_alerts: []}
      - alertname: KafkaliteTasksFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, prefix: tasks}
            exp_annotations:
              summary: tasks has 2 newly failed tasks. Run kafkalite tasks list.
  - name: more failed tasks than are counted
    interval: 1m
    input_series:
      - series: 'kafkalite_tasks_failed_capped{job="kafkalite-shop", prefix="tasks"}'
        values: 0x4 1x30
    alert_rule_test:
      - {alertname: KafkaliteTooManyFailedTasks, eval_time: 4m, exp_alerts: []}
      - alertname: KafkaliteTooManyFailedTasks
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, prefix: tasks}
            exp_annotations:
              summary: tasks has too many failures and retries to count. Run kafkalite tasks list.
  - name: a queue that never empties
    interval: 1m
    input_series:
      - series: 'kafkalite_tasks_waiting{job="kafkalite-shop", prefix="shop"}'
        values: 3x20
      - series: 'kafkalite_tasks_waiting{job="kafkalite-shop", prefix="mail"}'
        values: 50x8 0 50x10
    alert_rule_test:
      - {alertname: KafkaliteTasksWaiting, eval_time: 14m, exp_alerts: []}
      - alertname: KafkaliteTasksWaiting
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: kafkalite-shop, prefix: shop}
            exp_annotations:
              summary: Tasks of shop keep waiting. Add workers, and check that each queue has one.
