# Alerts of an MBI network. Every node says what it sees, so an organisation that scrapes only its own node hears of the
# others, too. What to do on each: docs/operating.md, under the name of the alert.
groups:
  - name: mbi
    rules:
      # Thirty seconds: the check of a node during a restart must not wake anybody.
      - alert: MbiNodeDown
        expr: up{job="mbi"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook: docs/operating.md#mbinodedown

      # The clock decides nothing alone: a network without work makes a block every 30 s (consensus.idle_beat_ms).
      - alert: MbiNoFinality
        expr: |
          changes(mbi_chain_height[1m]) == 0
            and (mbi_mempool_oldest_age_seconds > 10 or mbi_chain_head_age_seconds > 90)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "nothing became final on {{ $labels.instance }} for a minute"
          runbook: docs/operating.md#mbinofinality

      # The stricter of the two rules, more than 2/3 of all and half of each chamber, has nothing left to lose.
      - alert: MbiQuorumAtRisk
        expr: mbi_consensus_spare_validators == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "as {{ $labels.instance }} sees it, the network halts when one more validator goes"
          runbook: docs/operating.md#mbiquorumatrisk

      # Counted since the start of the node. One is proof of a fault, so this never calms down by itself.
      - alert: MbiEvidence
        expr: sum without (kind) (mbi_consensus_evidence_total) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} holds proof that a validator signed two votes that exclude each other"
          runbook: docs/operating.md#mbievidence

      # A node stops when its disk is full. Five gigabytes leave time to act; a trend that needs less counts, too.
      - alert: MbiDiskLow
        expr: |
          mbi_node_disk_free_bytes < 5e9
            or (mbi_node_disk_free_bytes and predict_linear(mbi_node_disk_free_bytes[1h], 24 * 3600) < 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left, too little for a day"
          runbook: docs/operating.md#mbidisklow

      - alert: MbiCertificateExpires
        expr: mbi_p2p_certificate_expiry_timestamp_seconds - time() < 30 * 24 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the channel certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operating.md#mbicertificateexpires
