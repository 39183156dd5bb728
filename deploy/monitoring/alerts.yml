# Alerting rules for ringfort. See docs/monitoring.md.
# `critical`: clients are affected, or will be within minutes. `warning`: can wait until working hours.

groups:
  - name: ringfort
    rules:
      # The Prometheus operator names the job after the chart's headless Service. A long release name cuts "ringfort" out
      # of that name, so the container is matched too. A pod without an address is no target and has no `up`: only its
      # peers can report it.
      - alert: RingfortNodeDown
        expr: |-
          up{job=~"ringfort|.*ringfort.*-nodes"} == 0
          or up{container="ringfort", endpoint="http"} == 0
          or on (job, namespace) max by (job, namespace) (ringfort_nodes_down) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ or $labels.instance (print "A node of " $labels.job) }} is unreachable'
          description: >-
            A three-node cluster keeps serving, but cannot tolerate another failure. Check the node's log and restart it
            with its existing data directory. If the machine is permanently lost, start a new node with an empty
            directory, then run `ringfort node remove` for the old one.

      - alert: RingfortNotReady
        expr: ringfort_ready == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is running but not serving reads and writes"
          description: >-
            `curl http://{{ $labels.instance }}/readyz` gives the reason: the node is waiting for peers, is loading its
            data, or has a health problem that the other nodes do not have.

      # The two excluded kinds have their own alerts.
      - alert: RingfortClientsGetErrors
        expr: ringfort_problem{kind!~"node_down|no_leader"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has a health problem that affects clients: {{ $labels.kind }}"
          description: >-
            `ringfort status` and the node's log give the cause and the next step.

      - alert: RingfortShardsWithoutLeader
        expr: max by (job) (ringfort_shards_without_leader) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} shards have no leader"
          description: >-
            Their keys cannot be read or written, because a majority of their replicas are on nodes that are down or
            partitioned. `ringfort status` lists these nodes. Restart them. If they are permanently lost, run `ringfort
            recover` to continue without them.

      # By the time of the reset, not by an increase: after a restart of all nodes there may be no earlier sample.
      - alert: RingfortShardsReset
        expr: max by (job) (ringfort_last_reset_shards > 0 and time() - ringfort_last_reset_timestamp_seconds < 1800)
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} shards restarted empty in the last 30 minutes"
          description: >-
            Their keys are lost. A cache refills by itself, but its database gets more load meanwhile. `ringfort status`
            gives the time. Look for nodes without a disk that restarted together, or for nodes that were down for longer
            than reset-lost-shards-after.

      - alert: RingfortShardsWithOneCopy
        expr: sum by (job) (ringfort_shards_with_one_copy) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} shards have only one up-to-date copy"
          description: >-
            Their writes are acknowledged by one node, so stop no other node. `ringfort status` names the node that is down
            or impaired. The second copy is restored when it is back, or on another node after replace-after.

      - alert: RingfortShardsWithoutRoom
        expr: max by (job) (ringfort_shards_without_room) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "no node has room for a replica of {{ $value }} shards"
          description: >-
            These shards stay under-replicated, or cannot leave a draining node, because a copy would take the other nodes
            too close to a memory limit or fill their disks. `ringfort status` says what to add.

      - alert: RingfortCopiesBehind
        expr: sum by (job) (ringfort_copies_behind) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} shard replicas are lagging"
          description: >-
            These shards may not survive another node failure. `ringfort status` shows whether a node is down, which
            node lags, and whether replicas are being rebuilt, in which case the alert clears by itself. Persistent lag
            points to a slow disk or network.

      - alert: RingfortWritesRefused
        expr: redis_aof_last_write_status == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is refusing writes"
          description: >-
            The disk is full. Free up space or enlarge the disk. The node resumes automatically.

      - alert: RingfortDiskLow
        expr: instance:ringfort_disk_free:ratio < 0.15
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk free"
          description: >-
            Writes are refused when the disk is full. A node needs space for twice its data. Free up space, enlarge the
            disk, or add a node to take over some of the data.

      # A healthy cache is always full, so only the databases that never evict count.
      - alert: RingfortMemoryNearLimit
        expr: |-
          ringfort_memory_noeviction_bytes / (redis_memory_max_bytes > 0) > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory"
          description: >-
            At the limit, writes fail with OOM because this data has the policy noeviction. Raise maxmemory, add a node,
            or choose an eviction policy if this is a cache. INFO databases shows each database's size and policy.

      - alert: RingfortHitRatioDropped
        expr: |-
          job_db:ringfort_keyspace_hits:ratio_rate5m
          < avg_over_time((job_db:ringfort_keyspace_hits:ratio_rate5m >= 0)[1h:1m] offset 30m) - 0.2
          and job_db:ringfort_lookups:rate5m > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The hit ratio of {{ $labels.db }} has dropped to {{ $value | humanizePercentage }}"
          description: >-
            The dashboard shows which key prefixes miss. If keys are being evicted, raise maxmemory or add a node.

      - alert: RingfortEvictionsHigh
        expr: |-
          job_db:ringfort_evicted_keys:rate5m * 300 > (job_db:ringfort_keys:sum > 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.db }} evicts more keys in five minutes than it holds"
          description: >-
            Keys are evicted before they can be reused. Check the biggest keys on the dashboard, or raise maxmemory.

      - alert: RingfortErrorRepliesHigh
        expr: |-
          sum by (job) (rate(ringfort_db_error_replies_total[5m])) > 1
          and sum by (job) (rate(ringfort_db_error_replies_total[5m])) / job:ringfort_commands:rate5m > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the commands fail"
          description: >-
            INFO errorstats lists the kinds of errors, and INFO commandstats the commands that fail.

      - alert: RingfortLatencyHigh
        expr: |-
          ringfort_db_read_p99_seconds > 0.05 or ringfort_db_write_p99_seconds > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} answers slowly in {{ $labels.db }}"
          description: >-
            Check the slow commands and hot keys on the dashboard, and the CPU, disk and network of the node.

      - alert: RingfortMachineOutOfMemory
        expr: |-
          redis_memory_used_rss_bytes / (ringfort_memory_limit_bytes > 0) > 0.85
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the memory of its machine or container"
          description: >-
            The kernel kills the process when memory runs out. Set maxmemory to about 60 % of that memory, raise the
            container's limit, or add a node.

      - alert: RingfortCertificateEnds
        expr: |-
          (ringfort_tls_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
          or (ringfort_peer_tls_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            After it expires, clients or other nodes cannot connect. Replace the certificate and key files. The node
            reloads them within a second without closing connections.

      - alert: RingfortSnapshotFailed
        expr: increase(ringfort_snapshots_failed_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not write a snapshot"
          description: >-
            No data is lost, but the write-ahead log grows until a snapshot succeeds. The node's log gives the cause,
            which is usually a full disk.

      - alert: RingfortClockOff
        expr: ringfort_clock_far_off == 1 or abs(ringfort_clock_offset_seconds) > 0.1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of the other nodes"
          description: >-
            At half a second of skew, the node gives up leadership and the other nodes take over its shards. Check time
            synchronization with `chronyc tracking`.

      - alert: RingfortBackupLogBehind
        expr: ringfort_backup_log_behind_seconds > 15
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The latest restore point in backup-log is {{ $value | humanizeDuration }} old"
          description: >-
            Later writes cannot be restored from the backup. The log of {{ $labels.instance }} gives the cause, such as
            a full directory or an object store that rejects uploads.

      - alert: RingfortConnectionsNearLimit
        expr: redis_connected_clients / redis_config_maxclients > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxclients"
          description: >-
            At the limit, new connections are refused. Use CLIENT LIST to find the source, which is often an unbounded
            connection pool, or raise maxclients.

      - alert: RingfortMessagesDropped
        expr: increase(ringfort_pubsub_messages_dropped_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} dropped pub/sub messages"
          description: >-
            Messages are published faster than the nodes can forward them to each other. Publish fewer or smaller
            messages, or use streams, which do not drop entries.

      # Never fires without HAProxy.
      - alert: RingfortBalancerWithoutNodes
        expr: haproxy_backend_active_servers{proxy=~"http|redis|redis-tls"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "HAProxy has no ready node for {{ $labels.proxy }}"
          description: >-
            Clients are not being served. If `ringfort status` shows that the nodes are ready, check the network between
            HAProxy and the nodes. HAProxy polls `/readyz` on their HTTP ports.
