# promtool test rules alerts_test.yml

rule_files:
  - rules.yml
  - alerts.yml

evaluation_interval: 15s

tests:
  - name: a healthy cluster alarms nobody
    interval: 15s
    input_series:
      - series: up{job="ringfort", instance="a:8379"}
        values: 1x240
      - series: ringfort_ready{job="ringfort", instance="a:8379"}
        values: 1x240
      - series: ringfort_shards_without_leader{job="ringfort", instance="a:8379"}
        values: 0x240
      - series: ringfort_copies_behind{job="ringfort", instance="a:8379"}
        values: 0x240
      - series: redis_aof_last_write_status{job="ringfort", instance="a:8379"}
        values: 1x240
      - series: ringfort_disk_free_bytes{job="ringfort", instance="a:8379"}
        values: 50x240
      - series: ringfort_disk_size_bytes{job="ringfort", instance="a:8379"}
        values: 100x240
      - series: redis_memory_used_bytes{job="ringfort", instance="a:8379"}
        values: 50x240
      # No maxmemory.
      - series: redis_memory_max_bytes{job="ringfort", instance="a:8379"}
        values: 0x240
      - series: redis_instance_info{job="ringfort", instance="a:8379", maxmemory_policy="noeviction"}
        values: 1x240
      - series: redis_memory_used_rss_bytes{job="ringfort", instance="a:8379"}
        values: 60x240
      - series: ringfort_memory_limit_bytes{job="ringfort", instance="a:8379"}
        values: 100x240
      # No certificate for other nodes, and one for clients that ends in a year.
      - series: ringfort_peer_tls_certificate_expiry_timestamp_seconds{job="ringfort", instance="a:8379"}
        values: 0x240
      - series: ringfort_tls_certificate_expiry_timestamp_seconds{job="ringfort", instance="a:8379"}
        values: 31536000x240
      - series: ringfort_snapshots_failed_total{job="ringfort", instance="a:8379"}
        values: 3x240
      - series: ringfort_clock_far_off{job="ringfort", instance="a:8379"}
        values: 0x240
      - series: ringfort_clock_offset_seconds{job="ringfort", instance="a:8379"}
        values: -0.004x240
      - series: ringfort_backup_log_behind_seconds{job="ringfort", instance="a:8379"}
        values: 4x240
      - series: redis_connected_clients{job="ringfort", instance="a:8379"}
        values: 100x240
      - series: redis_config_maxclients{job="ringfort", instance="a:8379"}
        values: 10000x240
      - series: ringfort_pubsub_messages_dropped_total{job="ringfort", instance="a:8379"}
        values: 7x240
      - series: haproxy_backend_active_servers{job="haproxy", instance="p:8404", proxy="redis"}
        values: 2x240
    promql_expr_test:
      - expr: ALERTS
        eval_time: 59m
        exp_samples: []

  - name: each trouble has its alert, and no other
    interval: 15s
    input_series:
      - series: up{job="ringfort", instance="down:8379"}
        values: 0x240
      - series: ringfort_ready{job="ringfort", instance="waits:8379"}
        values: 0x240
      - series: ringfort_problem{job="ringfort", instance="oom:8379", kind="maxmemory"}
        values: 1x240
      - series: ringfort_problem{job="ringfort", instance="a:8379", kind="node_down"}
        values: 1x240
      # Two nodes see the same shards.
      - series: ringfort_shards_without_leader{job="ringfort", instance="a:8379"}
        values: 4x240
      - series: ringfort_shards_without_leader{job="ringfort", instance="b:8379"}
        values: 3x240
      - series: ringfort_shards_with_one_copy{job="ringfort", instance="a:8379"}
        values: 21x240
      - series: ringfort_shards_without_room{job="ringfort", instance="a:8379"}
        values: 7x240
      - series: ringfort_copies_behind{job="ringfort", instance="a:8379"}
        values: 20x240
      - series: ringfort_copies_behind{job="ringfort", instance="b:8379"}
        values: 22x240
      - series: redis_aof_last_write_status{job="ringfort", instance="full:8379"}
        values: 0x240
      - series: ringfort_disk_free_bytes{job="ringfort", instance="low:8379"}
        values: 14x240
      - series: ringfort_disk_size_bytes{job="ringfort", instance="low:8379"}
        values: 100x240
      - series: ringfort_memory_noeviction_bytes{job="ringfort", instance="store:8379"}
        values: 95x240
      - series: redis_memory_max_bytes{job="ringfort", instance="store:8379"}
        values: 100x240
      - series: redis_instance_info{job="ringfort", instance="store:8379", maxmemory_policy="noeviction"}
        values: 1x240
      # A cache is always full.
      - series: redis_memory_used_bytes{job="ringfort", instance="cache:8379"}
        values: 99x240
      - series: redis_memory_max_bytes{job="ringfort", instance="cache:8379"}
        values: 100x240
      - series: redis_instance_info{job="ringfort", instance="cache:8379", maxmemory_policy="allkeys-lru"}
        values: 1x240
      - series: redis_memory_used_rss_bytes{job="ringfort", instance="large:8379"}
        values: 90x240
      - series: ringfort_memory_limit_bytes{job="ringfort", instance="large:8379"}
        values: 100x240
      - series: ringfort_tls_certificate_expiry_timestamp_seconds{job="ringfort", instance="clients:8379"}
        values: 864000x240
      - series: ringfort_peer_tls_certificate_expiry_timestamp_seconds{job="ringfort", instance="peers:8379"}
        values: 864000x240
      - series: ringfort_snapshots_failed_total{job="ringfort", instance="a:8379"}
        values: 0x220 1x20
      - series: ringfort_clock_far_off{job="ringfort", instance="far:8379"}
        values: 1x240
      - series: ringfort_clock_offset_seconds{job="ringfort", instance="early:8379"}
        values: -0.2x240
      - series: ringfort_backup_log_behind_seconds{job="ringfort", instance="a:8379"}
        values: 0+15x240
      - series: redis_connected_clients{job="ringfort", instance="busy:8379"}
        values: 9500x240
      - series: redis_config_maxclients{job="ringfort", instance="busy:8379"}
        values: 10000x240
      - series: ringfort_pubsub_messages_dropped_total{job="ringfort", instance="a:8379"}
        values: 0+1x240
      - series: haproxy_backend_active_servers{job="haproxy", instance="p:8404", proxy="redis"}
        values: 0x240
    promql_expr_test:
      - expr: sum by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 59m
        exp_samples:
          - { labels: '{alertname="RingfortNodeDown", instance="down:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortNotReady", instance="waits:8379", severity="critical"}', value: 1 }
          - { labels: '{alertname="RingfortClientsGetErrors", instance="oom:8379", severity="critical"}', value: 1 }
          - { labels: '{alertname="RingfortShardsWithoutLeader", severity="critical"}', value: 1 }
          - { labels: '{alertname="RingfortShardsWithOneCopy", severity="critical"}', value: 1 }
          - { labels: '{alertname="RingfortShardsWithoutRoom", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortCopiesBehind", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortWritesRefused", instance="full:8379", severity="critical"}', value: 1 }
          - { labels: '{alertname="RingfortDiskLow", instance="low:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortMemoryNearLimit", instance="store:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortMachineOutOfMemory", instance="large:8379", severity="critical"}', value: 1 }
          - { labels: '{alertname="RingfortCertificateEnds", instance="clients:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortCertificateEnds", instance="peers:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortSnapshotFailed", instance="a:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortClockOff", instance="far:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortClockOff", instance="early:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortBackupLogBehind", instance="a:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortConnectionsNearLimit", instance="busy:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortMessagesDropped", instance="a:8379", severity="warning"}', value: 1 }
          - { labels: '{alertname="RingfortBalancerWithoutNodes", instance="p:8404", severity="critical"}', value: 1 }

  - name: a restart alarms nobody, and the text of an alert says what to do
    interval: 15s
    input_series:
      - series: up{job="ringfort", instance="a:8379"}
        values: 1 0 0 1x20 0x40
      - series: redis_commands_processed_total{job="ringfort", instance="a:8379"}
        values: 0+150x100
    alert_rule_test:
      - eval_time: 45s
        alertname: RingfortNodeDown
      - eval_time: 12m
        alertname: RingfortNodeDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: ringfort
              instance: a:8379
            exp_annotations:
              summary: a:8379 is unreachable
              description: >-
                A three-node cluster keeps serving, but cannot tolerate another failure. Check the node's log and
                restart it with its existing data directory. If the machine is permanently lost, start a new node with
                an empty directory, then run `ringfort node remove` for the old one.
    promql_expr_test:
      - expr: job:ringfort_commands:rate5m
        eval_time: 10m
        exp_samples:
          - labels: job:ringfort_commands:rate5m{job="ringfort"}
            value: 10

  - name: a cache that degrades after an hour raises the cache alerts only then
    interval: 1m
    input_series:
      - series: ringfort_db_keyspace_hits_total{job="ringfort", instance="a:8379", db="db0"}
        values: 0+5400x60 327000+3000x30
      - series: ringfort_db_keyspace_misses_total{job="ringfort", instance="a:8379", db="db0"}
        values: 0+600x60 39000+3000x30
      - series: ringfort_db_evicted_keys_total{job="ringfort", instance="a:8379", db="db0"}
        values: 0+60x60 6600+3000x30
      - series: ringfort_db_led_keys{job="ringfort", instance="a:8379", db="db0"}
        values: 10000x91
      - series: ringfort_db_error_replies_total{job="ringfort", instance="a:8379", db="db0"}
        values: 0x60 600+600x30
      - series: redis_commands_processed_total{job="ringfort", instance="a:8379"}
        values: 0+6000x91
      - series: ringfort_db_read_p99_seconds{job="ringfort", instance="a:8379", db="db0"}
        values: 0.001x60 0.2x30
    promql_expr_test:
      - expr: ALERTS
        eval_time: 59m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 85m
        exp_samples:
          - labels: '{alertname="RingfortHitRatioDropped"}'
            value: 1
          - labels: '{alertname="RingfortEvictionsHigh"}'
            value: 1
          - labels: '{alertname="RingfortErrorRepliesHigh"}'
            value: 1
          - labels: '{alertname="RingfortLatencyHigh"}'
            value: 1

  - name: a reset fires one alert with the number of shards, for 30 minutes
    interval: 1m
    input_series:
      - series: ringfort_last_reset_shards{job="ringfort", instance="a:8379"}
        values: 0x9 64x50
      - series: ringfort_last_reset_timestamp_seconds{job="ringfort", instance="a:8379"}
        values: 0x9 590x50
      - series: ringfort_last_reset_shards{job="ringfort", instance="b:8379"}
        values: _x10 64x50
      - series: ringfort_last_reset_timestamp_seconds{job="ringfort", instance="b:8379"}
        values: _x10 590x50
    alert_rule_test:
      - eval_time: 9m
        alertname: RingfortShardsReset
        exp_alerts: []
      - eval_time: 10m
        alertname: RingfortShardsReset
        exp_alerts:
          - exp_labels:
              job: ringfort
              severity: critical
            exp_annotations:
              summary: 64 shards restarted empty in the last 30 minutes
              description: >-
                Their keys are lost. A cache refills by itself, but its database gets more load meanwhile. `ringfort status`
                gives the time. Look for nodes without a disk that restarted together, or for nodes that were down for longer
                than reset-lost-shards-after.
      - eval_time: 41m
        alertname: RingfortShardsReset
        exp_alerts: []

  - name: a node that is down fires one alert under any release name, and other targets fire none
    interval: 1m
    input_series:
      - series: up{job="ringfort-nodes", namespace="a", instance="default:8379", container="ringfort", endpoint="http"}
        values: 0x6
      - series: ringfort_nodes_down{job="ringfort-nodes", namespace="a", instance="peer:8379", container="ringfort", endpoint="http"}
        values: 1x6
      # A scrape configuration that sets only the job.
      - series: up{job="cache-ringfort-nodes", instance="cache:8379"}
        values: 0x6
      - series: up{job="a-release-name-of-forty-characters-or-so-nodes", namespace="a", instance="long:8379", container="ringfort", endpoint="http"}
        values: 0x6
      - series: up{job="kubernetes-nodes", instance="kubelet:10250"}
        values: 0x6
      - series: up{job="ringfort-haproxy", instance="p:8404"}
        values: 0x6
      - series: up{job="expenses", namespace="a", instance="web:8000", container="web", endpoint="http"}
        values: 0x6
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RingfortNodeDown", instance="default:8379"}', value: 1 }
          - { labels: '{alertname="RingfortNodeDown", instance="cache:8379"}', value: 1 }
          - { labels: '{alertname="RingfortNodeDown", instance="long:8379"}', value: 1 }

  - name: a pod that is no longer a target is reported by its peers
    interval: 1m
    input_series:
      - series: up{job="ringfort-nodes", namespace="a", instance="gone:8379", container="ringfort", endpoint="http"}
        values: 1 stale
      - series: ringfort_nodes_down{job="ringfort-nodes", namespace="a", instance="b:8379", container="ringfort", endpoint="http"}
        values: 0 1x5
      - series: ringfort_nodes_down{job="ringfort-nodes", namespace="a", instance="c:8379", container="ringfort", endpoint="http"}
        values: 0 1x5
      # A release of the same name, whose pod returns within a minute.
      - series: ringfort_nodes_down{job="ringfort-nodes", namespace="b", instance="d:8379", container="ringfort", endpoint="http"}
        values: 0 0 1 0
    alert_rule_test:
      - eval_time: 2m45s
        alertname: RingfortNodeDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: ringfort-nodes
              namespace: a
            exp_annotations:
              summary: A node of ringfort-nodes is unreachable
              description: >-
                A three-node cluster keeps serving, but cannot tolerate another failure. Check the node's log and
                restart it with its existing data directory. If the machine is permanently lost, start a new node with
                an empty directory, then run `ringfort node remove` for the old one.

  - name: only data that is never evicted counts as near maxmemory
    interval: 1m
    input_series:
      # A full cache under database-maxmemory-policy, beside a small queue. It is idle, so it evicts nothing.
      - series: redis_memory_used_bytes{job="ringfort", instance="cache:8379"}
        values: 103x6
      - series: redis_memory_max_bytes{job="ringfort", instance="cache:8379"}
        values: 100x6
      - series: redis_instance_info{job="ringfort", instance="cache:8379", maxmemory_policy="noeviction"}
        values: 1x6
      - series: ringfort_memory_noeviction_bytes{job="ringfort", instance="cache:8379"}
        values: 10x6
      # A queue that has displaced nearly all of the cache.
      - series: redis_memory_used_bytes{job="ringfort", instance="queue:8379"}
        values: 103x6
      - series: redis_memory_max_bytes{job="ringfort", instance="queue:8379"}
        values: 100x6
      - series: redis_instance_info{job="ringfort", instance="queue:8379", maxmemory_policy="noeviction"}
        values: 1x6
      - series: ringfort_memory_noeviction_bytes{job="ringfort", instance="queue:8379"}
        values: 95x6
      - series: redis_evicted_keys_total{job="ringfort", instance="queue:8379"}
        values: 0+50x6
      # The same, where the queue's database has the policy of its own.
      - series: redis_memory_used_bytes{job="ringfort", instance="own-policy:8379"}
        values: 103x6
      - series: redis_memory_max_bytes{job="ringfort", instance="own-policy:8379"}
        values: 100x6
      - series: redis_instance_info{job="ringfort", instance="own-policy:8379", maxmemory_policy="allkeys-lru"}
        values: 1x6
      - series: ringfort_memory_noeviction_bytes{job="ringfort", instance="own-policy:8379"}
        values: 95x6
      # No maxmemory.
      - series: redis_memory_used_bytes{job="ringfort", instance="unlimited:8379"}
        values: 103x6
      - series: redis_memory_max_bytes{job="ringfort", instance="unlimited:8379"}
        values: 0x6
      - series: redis_instance_info{job="ringfort", instance="unlimited:8379", maxmemory_policy="noeviction"}
        values: 1x6
      - series: ringfort_memory_noeviction_bytes{job="ringfort", instance="unlimited:8379"}
        values: 95x6
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RingfortMemoryNearLimit", instance="queue:8379"}', value: 1 }
          - { labels: '{alertname="RingfortMemoryNearLimit", instance="own-policy:8379"}', value: 1 }

  - name: a container runs out of memory at its own limit
    interval: 1m
    input_series:
      - series: redis_memory_used_rss_bytes{job="ringfort", instance="full:8379"}
        values: 90x6
      - series: ringfort_memory_limit_bytes{job="ringfort", instance="full:8379"}
        values: 100x6
      - series: redis_total_system_memory_bytes{job="ringfort", instance="full:8379"}
        values: 1000x6
      - series: redis_memory_used_rss_bytes{job="ringfort", instance="roomy:8379"}
        values: 70x6
      - series: ringfort_memory_limit_bytes{job="ringfort", instance="roomy:8379"}
        values: 100x6
      - series: redis_total_system_memory_bytes{job="ringfort", instance="roomy:8379"}
        values: 1000x6
      # The limit is unknown.
      - series: redis_memory_used_rss_bytes{job="ringfort", instance="unknown:8379"}
        values: 70x6
      - series: ringfort_memory_limit_bytes{job="ringfort", instance="unknown:8379"}
        values: 0x6
      - series: redis_total_system_memory_bytes{job="ringfort", instance="unknown:8379"}
        values: 1000x6
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RingfortMachineOutOfMemory", instance="full:8379"}', value: 1 }
