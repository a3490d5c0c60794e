# Alerts for Lally: name this file in rule_files of Prometheus. docs/metrics.md explains each metric.
groups:
  - name: lally
    rules:
      - alert: LallyNotReady
        expr: lally_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not ready; GET /readyz says why"
      - alert: LallyPeerDown
        expr: lally_peers{state="down"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} peers as down"
      - alert: LallyPeerBehind
        expr: lally_peer_lag_seconds > 600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} has been behind {{ $labels.instance }} for {{ $value | humanizeDuration }}"
      - alert: LallyPeersDisagree
        expr: max by (job) (lally_peers{state="alive"}) - min by (job) (lally_peers{state="alive"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "nodes disagree on how many nodes are up; the network between them may be partitioned"
      - alert: LallyPartitionsDown
        expr: max by (job) (lally_partitions_down) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no owner that is up, so requests for their keys fail"
      - alert: LallyPartitionsShort
        expr: max by (job) (lally_partitions_short) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have too few copies; `lally layout` says why"
      - alert: LallyMovesStuck
        expr: |
          max by (job) (lally_partitions_moving) > 0
            and sum by (job) (changes(lally_layout_version[10m]) + increase(lally_moved_bytes_total[10m])) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the moves of {{ $value }} partitions make no progress; `lally layout` says what they wait for"
      - alert: LallyWritesRefusedForSpace
        expr: sum by (instance, code) (rate(lally_requests_total{code=~"disk_full|memory_full"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes: {{ $labels.code }}"
      - alert: LallyDiskFull
        expr: lally_log_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a full disk: it refuses writes, and misses those of other nodes"
      - alert: LallyOverloaded
        expr: sum by (instance) (rate(lally_requests_total{code="overloaded"}[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded and refuses requests"
      - alert: LallyPartialAnswers
        expr: |
          sum by (instance) (rate(lally_requests_total{status="partial"}[5m]))
            > 0.01 * sum by (instance) (rate(lally_requests_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} misses the quorum of more than 1% of the requests"
      # A batch or a count takes longer the more keys it has, so these two are left out.
      - alert: LallySlow
        expr: |
          histogram_quantile(0.99,
            sum by (instance, call, le) (rate(lally_request_duration_seconds_bucket{call!~"batch|count"}[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the 99th percentile latency of {{ $labels.call }} is above 250 ms; its log messages name the slow requests"
      # Garbage goes away by itself, and eviction keeps the live data of a cache at 80%.
      - alert: LallyMemoryNearLimit
        expr: lally_memory_bytes - lally_memory_garbage_bytes > 0.9 * lally_memory_limit_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than a tenth of max_memory left for live data"
      - alert: LallyMemoryFull
        expr: lally_memory_full == 1
        labels: {severity: critical}
        annotations:
          summary: "the memory of {{ $labels.instance }} is full, so it refuses writes; remove keys, raise max_memory, or turn on eviction if this is a cache"
      - alert: LallyMemorySlowed
        expr: avg_over_time(lally_memory_slowed[5m]) > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} slows writes down because tombstones fill its memory; bring back nodes that are down, or raise max_memory"
      - alert: LallyDiskBehind
        expr: lally_log_unsynced_seconds > 1.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the disk of {{ $labels.instance }} is behind: writes are about to be refused"
      - alert: LallyDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(lally_log_sync_duration_seconds_bucket[5m]))) > 1
            or histogram_quantile(0.99, sum by (instance, le) (rate(lally_log_write_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} is slow"
      - alert: LallyLogQueued
        expr: lally_log_queue_bytes > 16 * 1024 * 1024
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize1024 }}B of writes wait for the disk"
      - alert: LallyClockOff
        expr: abs(lally_clock_offset_seconds) > 0.25
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the clocks of {{ $labels.instance }} and {{ $labels.peer }} are {{ $value }} s apart"
      - alert: LallyWrongPeer
        expr: rate(lally_peer_call_failures_total{reason=~"refused|protocol"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.peer }} do not understand each other: {{ $labels.reason }}"
      - alert: LallyFileDescriptors
        expr: process_open_fds{job=~".*lally.*"} > 0.8 * process_max_fds{job=~".*lally.*"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used most of its file descriptors"
      - alert: LallyConnectionsRefused
        expr: |
          rate(lally_http_connections_refused_total[5m]) + rate(lally_http_accept_failures_total[5m])
            + rate(lally_peer_connections_refused_total[5m]) + rate(lally_peer_handshakes_dropped_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections or cannot accept them; its ports may be flooded"
      - alert: LallyQuarantine
        expr: increase(lally_entries_quarantined_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} moved entries to quarantine; check them before you delete them"
      - alert: LallyDigestDrift
        expr: increase(lally_digest_drift_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a digest of {{ $labels.instance }} was wrong: a bug, or bad memory"
      - alert: LallyHooks
        expr: increase(lally_hook_drops_total[10m]) + increase(lally_hook_panics_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "hooks of {{ $labels.instance }} are too slow, or panic"
      - alert: LallyBackupOld
        expr: lally_backup_age_seconds > 2 * lally_backup_interval_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the scheduled backups of {{ $labels.instance }} fail"
      - alert: LallyReleasesMixed
        expr: count by (job) (count by (job, version) (lally_build_info)) > 1
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "nodes have run different releases for a day"
      - alert: LallyRestarted
        expr: changes(lally_ready[15m]) > 4 or resets(lally_uptime_seconds[15m]) > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarts again and again"
