# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: every alert fires while its cause lasts
    interval: 1m
    input_series:
      - { series: 'up{job="posthouse", instance="n3"}', values: "0x40" }
      - { series: 'posthouse_ready{job="posthouse", instance="n2"}', values: "0x40" }
      - { series: 'posthouse_raft_has_leader{job="posthouse", instance="n1"}', values: "0x40" }
      - { series: 'posthouse_raft_has_leader{job="posthouse", instance="n2"}', values: "0x40" }
      - { series: 'posthouse_raft_nodes_may_fail{job="posthouse", instance="n1"}', values: "0x40" }
      - { series: 'posthouse_raft_voters{job="posthouse", instance="n1"}', values: "3x40" }
      - { series: 'posthouse_raft_state_differs{job="posthouse", instance="n1"}', values: "1x40" }
      - { series: 'posthouse_raft_leader_changes_total{job="posthouse", instance="n1"}', values: "0+1x40" }
      - { series: 'posthouse_spool_failing{job="posthouse", instance="n1"}', values: "1x40" }
      - { series: 'posthouse_spool_quarantined_total{job="posthouse", instance="n1"}', values: "0x20 1x20" }
      - { series: 'posthouse_shadow_complete{job="posthouse", instance="n1"}', values: "0x40" }
      - { series: 'posthouse_shadow_single_messages{job="posthouse", instance="n2"}', values: "7x40" }
      - { series: 'posthouse_shadow_takeovers{job="posthouse", instance="n1"}', values: "1x40" }
      - { series: 'posthouse_shadow_single_copy_total{job="posthouse", instance="n1"}', values: "0+1x40" }
      - { series: 'posthouse_spool_commit_seconds_bucket{job="posthouse", instance="n1", le="0.25"}', values: "0x40" }
      - { series: 'posthouse_spool_commit_seconds_bucket{job="posthouse", instance="n1", le="0.5"}', values: "0+60x40" }
      - { series: 'posthouse_spool_commit_seconds_bucket{job="posthouse", instance="n1", le="+Inf"}', values: "0+60x40" }
      - { series: 'posthouse_pressure_level{job="posthouse", instance="n1", resource="disk_space"}', values: "2x40" }
      - { series: 'posthouse_pressure_level{job="posthouse", instance="n1", resource="memory"}', values: "1x40" }
      - { series: 'posthouse_queue_route_oldest_message_age_seconds{job="posthouse", instance="n1", route="partner"}', values: "7200x40" }
      - { series: 'posthouse_outbound_attempts_total{job="posthouse", instance="n1", outcome="unreachable"}', values: "0+1x40" }
      - { series: 'posthouse_outbound_attempts_total{job="posthouse", instance="n1", outcome="delivered"}', values: "9x40" }
      - { series: 'posthouse_alerts_total{job="posthouse", instance="n1", result="failed"}', values: "0+1x40" }
      - { series: 'posthouse_queue_route_blocked{job="posthouse", instance="n1", route="partner"}', values: "1x40" }
      - { series: 'posthouse_queue_route_recent_failures{job="posthouse", instance="n1", route="partner"}', values: "20x40" }
      - { series: 'posthouse_queue_kept_messages{job="posthouse", instance="n1"}', values: "0+1x40" }
      - { series: 'posthouse_queue_kept_evicted_total{job="posthouse", instance="n1"}', values: "0x20 1x20" }
      - { series: 'posthouse_inbound_over_quota_total{job="posthouse", instance="n1", connector="erp", action="hold"}', values: "0+1x40" }
      - { series: 'posthouse_pickup_failing{job="posthouse", instance="n1", folder="/srv/pickup"}', values: "1x40" }
      - { series: 'posthouse_pickup_bad_files{job="posthouse", instance="n1", folder="/srv/pickup"}', values: "1x40" }
      - { series: 'posthouse_outbound_token_requests_total{job="posthouse", instance="n1", outcome="refused"}', values: "0+1x40" }
      - { series: 'posthouse_inbound_auth_total{job="posthouse", instance="n1", result="refused"}', values: "0+20x40" }
      - { series: 'posthouse_proxy_headers_total{job="posthouse", instance="n1", result="unlisted"}', values: "0+1x40" }
      - { series: 'posthouse_certificate_expiry_timestamp_seconds{job="posthouse", instance="n1", name="smtp"}', values: "432000x40" }
      - { series: 'posthouse_identity_expiry_timestamp_seconds{job="posthouse", instance="n1", role="ca", name="test"}', values: "432000x40" }
      - { series: 'posthouse_log_lines_lost_total{job="posthouse", instance="n1"}', values: "0+1x40" }
      - { series: 'posthouse_front_backend_eligible{job="posthouse", instance="front1", backend="n1"}', values: "0x40" }
      - { series: 'posthouse_front_panic{job="posthouse", instance="front1", service="25"}', values: "1x40" }
      - { series: 'posthouse_front_stale{job="posthouse", instance="front1", service="25", reason="leaderless"}', values: "1x40" }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="PosthouseAlertsFail"}', value: 1 }
          - { labels: '{alertname="PosthouseCertificateExpires"}', value: 1 }
          - { labels: '{alertname="PosthouseDown"}', value: 1 }
          - { labels: '{alertname="PosthouseFailedMessagesDropped"}', value: 1 }
          - { labels: '{alertname="PosthouseFrontPanic"}', value: 1 }
          - { labels: '{alertname="PosthouseFrontStale"}', value: 1 }
          - { labels: '{alertname="PosthouseIdentityExpires"}', value: 1 }
          - { labels: '{alertname="PosthouseLeaderChanges"}', value: 1 }
          - { labels: '{alertname="PosthouseLogLost"}', value: 1 }
          - { labels: '{alertname="PosthouseLoginsRefused"}', value: 1 }
          - { labels: '{alertname="PosthouseMessagesFailed"}', value: 1 }
          - { labels: '{alertname="PosthouseMessagesRefused"}', value: 1 }
          - { labels: '{alertname="PosthouseMessagesWait"}', value: 1 }
          - { labels: '{alertname="PosthouseNextHopsUnreachable"}', value: 1 }
          - { labels: '{alertname="PosthouseNoBackend"}', value: 1 }
          - { labels: '{alertname="PosthouseNoLeader"}', value: 1 }
          - { labels: '{alertname="PosthouseNoNodeMayFail"}', value: 1 }
          - { labels: '{alertname="PosthouseNotReady"}', value: 1 }
          - { labels: '{alertname="PosthouseOverQuota"}', value: 1 }
          - { labels: '{alertname="PosthousePickupFails"}', value: 1 }
          - { labels: '{alertname="PosthousePickupRefused"}', value: 1 }
          - { labels: '{alertname="PosthousePressure"}', value: 1 }
          - { labels: '{alertname="PosthouseProxyHeaderRefused"}', value: 1 }
          - { labels: '{alertname="PosthouseQuarantine"}', value: 1 }
          - { labels: '{alertname="PosthouseRouteBlocked"}', value: 1 }
          - { labels: '{alertname="PosthouseRouteFails"}', value: 1 }
          - { labels: '{alertname="PosthouseSingleCopies"}', value: 1 }
          - { labels: '{alertname="PosthouseSlowDisk"}', value: 1 }
          - { labels: '{alertname="PosthouseSpoolFailing"}', value: 1 }
          - { labels: '{alertname="PosthouseStatesDiffer"}', value: 1 }
          - { labels: '{alertname="PosthouseTakeoverWaits"}', value: 1 }
          - { labels: '{alertname="PosthouseTokensRefused"}', value: 1 }
    alert_rule_test:
      # n1 accepts messages with one copy and delivers them; those of n2 wait.
      - alertname: PosthouseSingleCopies
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning, job: posthouse, instance: n1 }
            exp_annotations:
              summary: "n1 has messages with one copy"
              description: "They would be lost with its disk. `posthousectl status` says why no other node has the second one."
          - exp_labels: { severity: warning, job: posthouse, instance: n2 }
            exp_annotations:
              summary: "n2 has messages with one copy"
              description: "They would be lost with its disk. `posthousectl status` says why no other node has the second one."
      - alertname: PosthouseMessagesRefused
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: critical, job: posthouse, instance: n1, resource: disk_space }
            exp_annotations:
              summary: "n1 refuses messages: disk_space"
              description: "Clients get 452 4.3.1 there. `posthousectl status` says how much is missing."

  - name: what passes by itself wakes nobody
    interval: 1m
    input_series:
      # One node restarts, another is without a leader for a moment, and one of several next hops is away.
      - { series: 'up{job="posthouse", instance="n1"}', values: "1x40" }
      - { series: 'up{job="posthouse", instance="n3"}', values: "1x10 0 1x30" }
      - { series: 'up{job="another", instance="db"}', values: "0x40" }
      - { series: 'posthouse_ready{job="posthouse", instance="n3"}', values: "1x10 0x5 1x25" }
      - { series: 'posthouse_raft_has_leader{job="posthouse", instance="n1"}', values: "1x40" }
      - { series: 'posthouse_raft_has_leader{job="posthouse", instance="n2"}', values: "0x40" }
      - { series: 'posthouse_raft_nodes_may_fail{job="posthouse", instance="n1"}', values: "1x10 0 0 1x30" }
      - { series: 'posthouse_raft_nodes_may_fail{job="posthouse", instance="n2"}', values: "NaN NaN NaN NaN NaN NaN NaN NaN" }
      - { series: 'posthouse_raft_voters{job="posthouse", instance="n1"}', values: "3x40" }
      # The node with the copies restarts.
      - { series: 'posthouse_shadow_complete{job="posthouse", instance="n1"}', values: "1x10 0x5 1x25" }
      - { series: 'posthouse_shadow_single_copy_total{job="posthouse", instance="n1"}', values: "0x10 50x30" }
      - { series: 'posthouse_shadow_single_messages{job="posthouse", instance="n1"}', values: "0x10 50x5 0x25" }
      # A takeover ends after a long start, and one node does not learn of it.
      - { series: 'posthouse_shadow_takeovers{job="posthouse", instance="n1"}', values: "1x20 0x20" }
      - { series: 'posthouse_shadow_takeovers{job="posthouse", instance="n2"}', values: "1x40" }
      # A few recipients were mistyped, and a program was slow to close its file.
      - { series: 'posthouse_queue_kept_messages{job="posthouse", instance="n1"}', values: "40x10 43x30" }
      - { series: 'posthouse_queue_route_recent_failures{job="posthouse", instance="n1", route="partner"}', values: "3x40" }
      - { series: 'posthouse_pickup_staying_files{job="posthouse", instance="n1", folder="/srv/pickup"}', values: "0x10 1x5 0x25" }
      # A cluster of one node.
      - { series: 'posthouse_shadow_complete{job="posthouse-lab", instance="lab"}', values: "0x40" }
      - { series: 'posthouse_shadow_single_copy_total{job="posthouse-lab", instance="lab"}', values: "0x40" }
      - { series: 'posthouse_raft_nodes_may_fail{job="posthouse-lab", instance="lab"}', values: "0x40" }
      - { series: 'posthouse_raft_voters{job="posthouse-lab", instance="lab"}', values: "1x40" }
      - { series: 'posthouse_raft_leader_changes_total{job="posthouse", instance="n1"}', values: "1x10 2x30" }
      - { series: 'posthouse_outbound_attempts_total{job="posthouse", instance="n1", outcome="unreachable"}', values: "0+1x40" }
      - { series: 'posthouse_outbound_attempts_total{job="posthouse", instance="n1", outcome="delivered"}', values: "0+9x40" }
      - { series: 'posthouse_queue_route_oldest_message_age_seconds{job="posthouse", instance="n1", route="partner"}', values: "1800x40" }
      - { series: 'posthouse_certificate_expiry_timestamp_seconds{job="posthouse", instance="n1", name="smtp"}', values: "9000000x40" }
      - { series: 'posthouse_certificate_start_timestamp_seconds{job="posthouse", instance="n1", name="acme"}', values: "0x40" }
      - { series: 'posthouse_certificate_expiry_timestamp_seconds{job="posthouse", instance="n1", name="acme"}', values: "518400x40" }
      - { series: 'posthouse_certificate_expiry_timestamp_seconds{job="posthouse", instance="n1", name="deleted"}', values: "NaN NaN NaN NaN NaN NaN NaN NaN" }
      - { series: 'posthouse_front_backend_eligible{job="posthouse", instance="front1", backend="n1"}', values: "1x40" }
      - { series: 'posthouse_front_backend_eligible{job="posthouse", instance="front1", backend="n3"}', values: "0x40" }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[40m])
        eval_time: 40m
        exp_samples: []
