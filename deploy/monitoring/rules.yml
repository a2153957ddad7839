# Alerts for an MBI network. Each node reports its view of the whole network, so an organisation that scrapes only its own
# node also learns about problems of other validators. docs/operating.md has a runbook entry for each alert.
groups:
  - name: mbi
    rules:
      # The 30 s delay keeps an ordinary restart from raising the alert.
      - alert: MbiNodeDown
        expr: up{job="mbi"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          runbook: docs/operating.md#mbinodedown

      # An idle network makes a block only every 30 s (consensus.idle_beat_ms). The alert therefore also requires that
      # a transaction is waiting or that several idle blocks are overdue.
      - alert: MbiNoFinality
        expr: |
          changes(mbi_chain_height[1m]) == 0
            and (mbi_mempool_oldest_age_seconds > 10 or mbi_chain_head_age_seconds > 90)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has not finalized a block for a minute"
          runbook: docs/operating.md#mbinofinality

      # The node is not ready beyond this offset. The median keeps a few wrong peers from raising the alert.
      - alert: MbiClockOffset
        expr: abs(mbi_node_clock_offset_seconds) > 0.5
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "the clock of {{ $labels.instance }} differs from the clocks of the validators"
          runbook: docs/operating.md#mbiclockoffset

      # A quorum needs more than 2/3 of all validators and half of each chamber. One of these rules has no margin left.
      - alert: MbiQuorumAtRisk
        expr: mbi_consensus_spare_validators == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that the network may halt if one more validator fails"
          runbook: docs/operating.md#mbiquorumatrisk

      # A single equivocation proves a fault. The counter covers the node's whole uptime, so the alert does not clear itself.
      - alert: MbiEvidence
        expr: sum without (kind) (mbi_consensus_evidence_total) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has evidence that a validator signed two conflicting votes"
          runbook: docs/operating.md#mbievidence

      # A node stops when its disk is full. Alert below 5 GB, or if the current trend fills the disk within a day.
      - alert: MbiDiskLow
        expr: |
          mbi_node_disk_free_bytes < 5e9
            or (mbi_node_disk_free_bytes and predict_linear(mbi_node_disk_free_bytes[1h], 24 * 3600) < 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space and may run out soon"
          runbook: docs/operating.md#mbidisklow
