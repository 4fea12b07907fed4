# Alert rules for kafkalite. Use one Prometheus job for each store, with a name that starts with "kafkalite".
# The thresholds for latency and lag are starting points: adjust them to your application.
groups:
  - name: kafkalite
    rules:
      - alert: KafkaliteDown
        expr: up{job=~"kafkalite.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped. Check the process and its log."
      - alert: KafkaliteNotLive
        expr: kafkalite_live == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is stuck or its store has failed. /healthz has the reason."
      - alert: KafkaliteNotReady
        expr: kafkalite_ready == 0 and kafkalite_live == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready. /readyz has the reason."
      - alert: KafkaliteNoSingleLeader
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount{job=~"kafkalite.*"}) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} leaders. Run kafkalite cluster status."
      - alert: KafkaliteOfflinePartitions
        expr: min by (job) (kafka_controller_kafkacontroller_offlinepartitionscount{job=~"kafkalite.*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader. Run kafkalite cluster status."
      - alert: KafkaliteUnderMinIsr
        expr: sum by (job) (kafka_server_replicamanager_underminisrpartitioncount{job=~"kafkalite.*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} rejects appends. Start a second replica."
      - alert: KafkaliteUnderReplicatedPartitions
        expr: sum by (job) (kafka_server_replicamanager_underreplicatedpartitions{job=~"kafkalite.*"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A replica of {{ $labels.job }} is out of sync. Run kafkalite cluster status."
      - alert: KafkaliteIsrFlapping
        expr: sum by (job) (increase(kafka_server_replicamanager_isrshrinks_total{job=~"kafkalite.*"}[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "Replicas of {{ $labels.job }} keep falling out of sync. Check their disks and the network."
      - alert: KafkaliteFrequentElections
        expr: >
          sum by (job) (
            increase(kafka_controller_controllerstats_leaderelectionrateandtimems_count{job=~"kafkalite.*"}[30m])
          ) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} keeps changing. Check the logs of its hosts."
      - alert: KafkaliteSlowAppends
        expr: >
          kafka_network_requestmetrics_totaltimems{job=~"kafkalite.*", request=~"Produce|Commit", quantile="0.99"} > 500
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of {{ $labels.request }} on {{ $labels.instance }} is high. Check the flush latency."
      - alert: KafkaliteServerErrors
        expr: >
          sum by (job, instance, error) (
            rate(kafka_network_requestmetrics_errors_total{
              job=~"kafkalite.*", error=~"KAFKA_STORAGE_ERROR|UNKNOWN_SERVER_ERROR|CORRUPT_MESSAGE"
            }[5m])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} responds with {{ $labels.error }}. Check its log."
      - alert: KafkaliteConsumerLagGrowing
        expr: >
          max by (job, consumergroup, topic) (kafka_consumergroup_lag_sum{job=~"kafkalite.*"}) > 1000
          and max by (job, consumergroup, topic) (deriv(kafka_consumergroup_lag_sum[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} cannot keep up with {{ $labels.topic }}. Add members, or speed them up."
      # The duration must exceed that of your slowest record or task.
      - alert: KafkaliteGroupStalled
        expr: max by (job, consumergroup) (kafkalite_consumergroup_stalled_seconds{job=~"kafkalite.*"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} has lag and makes no progress. Run kafkalite group describe."
      # A stalled group ends up here when its hung member is killed. The offsets show consumers that join no group.
      - alert: KafkaliteGroupWithoutMembers
        expr: >
          max by (job, consumergroup) (kafka_consumergroup_lag_sum{job=~"kafkalite.*"}) > 0
          and max by (job, consumergroup) (kafka_consumergroup_members) == 0
          and max by (job, consumergroup) (changes(kafka_consumergroup_current_offset_sum[5m])) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} has lag and no members. Start its consumers, or delete the group."
      # Dead letter topics are recognized by their names. PREFIX.failed of a task queue has its own alert.
      # All records of a topic that has just appeared are new, unless the scrapes themselves have just begun.
      - alert: KafkaliteDeadLetters
        expr: >
          max by (job, topic) (
            delta(kafka_topic_partition_current_offset{
              job=~"kafkalite.*", topic=~".+[._-](failed|dead-letters|dlq)"
            }[15m]) > 0
            or (
              kafka_topic_partition_current_offset{job=~"kafkalite.*", topic=~".+[._-](failed|dead-letters|dlq)"} > 0
              unless on (job, topic) last_over_time(kafka_topic_partition_current_offset[1h] offset 15m)
              unless on (job) (up unless on (job) up offset 15m == 1)
            )
          )
          unless on (job, topic) label_replace(kafkalite_tasks_failed, "topic", "$1.failed", "prefix", "(.+)")
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.topic }} has new dead letters. Fix their cause, and run kafkalite resend."
      - alert: KafkaliteTasksFailed
        expr: >
          max by (job, prefix) (
            kafkalite_tasks_failed{job=~"kafkalite.*"} - min_over_time(kafkalite_tasks_failed[15m])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.prefix }} has {{ $value }} newly failed tasks. Run kafkalite tasks list."
      - alert: KafkaliteTooManyFailedTasks
        # KafkaliteTasksFailed can miss a new failure while the count is capped, because it may displace an old one.
        expr: max by (job, prefix) (kafkalite_tasks_failed_capped{job=~"kafkalite.*"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.prefix }} has too many failures and retries to count. Run kafkalite tasks list."
      - alert: KafkaliteTasksWaiting
        expr: max by (job, prefix) (kafkalite_tasks_waiting{job=~"kafkalite.*"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Tasks of {{ $labels.prefix }} keep waiting. Add workers, and check that each queue has one."
      - alert: KafkaliteDiskAlmostFull
        expr: kafkalite_disk_free_bytes / kafkalite_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is over 90% full. Add space, or shorten the retention."
      - alert: KafkaliteBackupLagging
        expr: kafkalite_backup_lag_seconds > 300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The backup of {{ $labels.instance }} is behind. Check the uploader's log and the bucket."
