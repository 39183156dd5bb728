# Recording rules for the alerts and the dashboard. See docs/monitoring.md.

groups:
  - name: ringfort
    rules:
      # Commands per second, per node and in total. A forwarded command counts on the node that runs it.
      - record: instance:ringfort_commands:rate5m
        expr: sum by (job, instance) (rate(redis_commands_processed_total[5m]))
      - record: job:ringfort_commands:rate5m
        expr: sum by (job) (instance:ringfort_commands:rate5m)

      # 99th percentile of command latency.
      - record: instance:ringfort_command_seconds:p99_5m
        expr: |-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(redis_commands_latencies_usec_bucket[5m]))) / 1e6

      # Cache hit ratio.
      - record: job:ringfort_keyspace_hits:ratio_rate5m
        expr: |-
          sum by (job) (rate(redis_keyspace_hits_total[5m]))
          / sum by (job) (rate(redis_keyspace_hits_total[5m]) + rate(redis_keyspace_misses_total[5m]))

      # The cache figures of the dashboard, by database. Keys and expirations count once, not once per replica.
      - record: job_db:ringfort_lookups:rate5m
        expr: sum by (job, db) (rate(ringfort_db_keyspace_hits_total[5m]) + rate(ringfort_db_keyspace_misses_total[5m]))
      - record: job_db:ringfort_keyspace_hits:ratio_rate5m
        expr: sum by (job, db) (rate(ringfort_db_keyspace_hits_total[5m])) / job_db:ringfort_lookups:rate5m
      - record: job_db:ringfort_evicted_keys:rate5m
        expr: sum by (job, db) (rate(ringfort_db_evicted_keys_total[5m]))
      - record: job_db:ringfort_keys:sum
        expr: sum by (job, db) (ringfort_db_led_keys)

      # Fraction of maxmemory in use (if a limit is set), and fraction of the disk that is free.
      - record: instance:ringfort_memory_used:ratio
        expr: redis_memory_used_bytes / (redis_memory_max_bytes > 0)
      - record: instance:ringfort_disk_free:ratio
        expr: ringfort_disk_free_bytes / (ringfort_disk_size_bytes > 0)
