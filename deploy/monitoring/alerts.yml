# Alert rules. critical: mail is refused or stays, or soon will; someone must act now. warning: act today.
# Tests: promtool test rules alerts_test.yml
groups:
  - name: posthouse-clients
    rules:
      - alert: PosthouseNoBackend
        expr: sum by (job, instance) (posthouse_front_backend_eligible) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no node for its clients"
          description: "Clients get no answer. `posthousectl front backends -o wide` says why each node is out of use."

      - alert: PosthouseFrontPanic
        expr: posthouse_front_panic == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} finds no healthy node for port {{ $labels.service }}"
          description: "Clients get the least ill node. `posthousectl front backends -o wide` says what each one lacks."

      - alert: PosthouseMessagesRefused
        expr: posthouse_pressure_level == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses messages: {{ $labels.resource }}"
          description: "Clients get 452 4.3.1 there. `posthousectl status` says how much is missing."

      - alert: PosthousePressure
        expr: posthouse_pressure_level == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs short of {{ $labels.resource }}"
          description: "Fronts prefer other nodes. `posthousectl status` says how much is missing."

      - alert: PosthouseNotReady
        expr: posthouse_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} gets no new connections"
          description: "`posthousectl status` names the reason. A drained node is back after `posthousectl node resume {{ $labels.instance }}`."

      - alert: PosthouseLoginsRefused
        expr: sum by (job, instance) (increase(posthouse_inbound_auth_total{result=~"refused|put_off"}[10m])) > 100
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refused more than 100 logins within ten minutes"
          description: "A device with an old password, or someone guesses. `posthousectl session refused --since 10m` shows from where."

      - alert: PosthouseProxyHeaderRefused
        expr: sum by (job, instance, result) (increase(posthouse_proxy_headers_total{result!="ok"}[10m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} closes connections of a load balancer: PROXY header {{ $labels.result }}"
          description: "`posthousectl log tail --level warn` names the balancer and what to change."

  - name: posthouse-messages
    rules:
      - alert: PosthouseSpoolFailing
        expr: posthouse_spool_failing == 1
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} has failed"
          description: "The node accepts and delivers nothing. Repair the disk, then restart the node. `posthousectl log tail --level error` has the error."

      - alert: PosthouseNextHopsUnreachable
        expr: >-
          sum by (job, instance) (increase(posthouse_outbound_attempts_total{outcome="unreachable"}[10m])) > 3
          unless sum by (job, instance) (increase(posthouse_outbound_attempts_total{outcome="delivered"}[10m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reaches no next hop"
          description: "Messages wait. `posthousectl queue shape --by error` has the errors."

      - alert: PosthouseTokensRefused
        expr: increase(posthouse_outbound_token_requests_total{outcome="refused"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "A mail provider refuses {{ $labels.instance }} access tokens"
          description: "Messages wait. `posthousectl queue shape --by error` names the route and the provider's answer."

      - alert: PosthouseMessagesWait
        expr: posthouse_queue_route_oldest_message_age_seconds > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Messages on {{ $labels.instance }} wait more than an hour for route {{ $labels.route }}"
          description: "`posthousectl queue shape --by error` has the errors. Without a route, add one: `posthousectl route add partner.example --mx`."

      - alert: PosthouseRouteBlocked
        expr: posthouse_queue_route_blocked == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The smart host of route {{ $labels.route }} refuses the messages of {{ $labels.instance }}"
          description: "They wait. `posthousectl status` has its reply."

      - alert: PosthouseAlertsFail
        expr: increase(posthouse_alerts_total{result="failed"}[3m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A receiver does not take the alerts of {{ $labels.instance }}"
          description: "`posthousectl alert list` has its answer."

      - alert: PosthouseRouteFails
        expr: posthouse_queue_route_recent_failures > 10
        labels: { severity: critical }
        annotations:
          summary: "Most of the last messages of route {{ $labels.route }} failed on {{ $labels.instance }}"
          description: "`posthousectl status` has the reply, and `posthousectl message resend --status kept` sends them again."

      - alert: PosthouseMessagesFailed
        expr: posthouse_queue_kept_messages - posthouse_queue_kept_messages offset 30m >= 10
        labels: { severity: warning }
        annotations:
          summary: "Within half an hour, {{ $value }} messages failed on {{ $labels.instance }}"
          description: "They are kept. `posthousectl message trace --status kept -o wide` says why they failed."

      - alert: PosthouseFailedMessagesDropped
        expr: increase(posthouse_queue_kept_evicted_total[30m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} deletes failed messages to make room"
          description: "They cannot be sent again. `posthousectl status` says how to keep more."

      - alert: PosthousePickupFails
        expr: posthouse_pickup_failing == 1 or posthouse_pickup_staying_files > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Files stay in the pickup folder {{ $labels.folder }} of {{ $labels.instance }}"
          description: "`posthousectl status` says why."

      - alert: PosthousePickupRefused
        expr: posthouse_pickup_bad_files > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has refused files in the pickup folder {{ $labels.folder }}"
          description: "They are in its directory bad, each with the reason. `posthousectl status` has the command that shows them."

      - alert: PosthouseOverQuota
        expr: sum by (job, connector, action) (increase(posthouse_inbound_over_quota_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A client of connector {{ $labels.connector }} has used its quota: {{ $labels.action }}"
          description: "`posthousectl status` names the client, and the commands that release or delete its messages."

      - alert: PosthouseQuarantine
        expr: increase(posthouse_spool_quarantined_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has put messages into quarantine"
          description: "They are damaged, or crashed a worker. Decide about each: `posthousectl queue quarantine list`."

      - alert: PosthouseSingleCopies
        expr: >-
          posthouse_shadow_single_messages > 0
          or posthouse_shadow_complete == 0 and increase(posthouse_shadow_single_copy_total[30m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has messages with one copy"
          description: "They would be lost with its disk. `posthousectl status` says why no other node has the second one."

      # The lowest number, because a node that is cut off does not learn that a takeover has ended.
      - alert: PosthouseTakeoverWaits
        expr: min by (job) (posthouse_shadow_takeovers) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A takeover of messages has not ended for half an hour"
          description: "Messages may wait on a node that does not answer. `posthousectl status` names it: start it, or remove it."

      - alert: PosthouseSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(posthouse_spool_commit_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} needs a quarter of a second for a write"
          description: "Clients wait for it. `posthousectl status` shows whether other nodes are affected; then look at the machine's disk."

  - name: posthouse-cluster
    rules:
      - alert: PosthouseNoLeader
        expr: max by (job) (posthouse_raft_has_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} is in contact with a leader"
          description: "Mail goes on, the configuration cannot be changed. Start the missing nodes: `posthousectl status` names them."

      - alert: PosthouseStatesDiffer
        expr: posthouse_raft_state_differs == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Nodes have different configurations, says {{ $labels.instance }}"
          description: "A client may have rights on one node only. `posthousectl status` names the nodes and what to do."

      - alert: PosthouseDown
        expr: up{job=~"posthouse.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Others serve its clients. `posthousectl status` shows what still works; then start the machine or its service."

      - alert: PosthouseNoNodeMayFail
        expr: posthouse_raft_nodes_may_fail == 0 and posthouse_raft_voters > 2
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "No further node may fail, says the leader {{ $labels.instance }}"
          description: "With one more, the configuration cannot be changed. `posthousectl status` names the missing nodes."

      - alert: PosthouseLeaderChanges
        expr: max by (job) (increase(posthouse_raft_leader_changes_total[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has elected several leaders within 15 minutes"
          description: "A disk or the network is too slow, or a node file shortens the Raft times. `posthousectl status` names the node."

      - alert: PosthouseFrontStale
        expr: max by (job, instance, reason) (posthouse_front_stale) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.instance }} may use old rights: {{ $labels.reason }}"
          description: "The quorum is lost, or the front reaches no node's cluster port. `posthousectl status` tells which."

      - alert: PosthouseCertificateExpires
        # Not while more than a quarter of a short lifetime is left.
        expr: >-
          posthouse_certificate_expiry_timestamp_seconds - time() < 21 * 86400
          unless posthouse_certificate_expiry_timestamp_seconds - time()
          > (posthouse_certificate_expiry_timestamp_seconds - posthouse_certificate_start_timestamp_seconds) / 4
        labels: { severity: warning }
        annotations:
          summary: "Certificate {{ $labels.name }} for clients expires in {{ $value | humanizeDuration }}"
          description: "Import the new one: `posthousectl tls import`. If the cluster's own CA signed it: `posthousectl tls issue`."

      - alert: PosthouseIdentityExpires
        expr: posthouse_identity_expiry_timestamp_seconds - time() < 21 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate or secret of {{ $labels.role }} {{ $labels.name }} expires in {{ $value | humanizeDuration }}"
          description: "`posthousectl status` says how to renew it."

      - alert: PosthouseLogLost
        expr: increase(posthouse_log_lines_lost_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} loses log lines"
          description: "journald or the syslog server is too slow or does not answer; mail is not affected. `posthousectl log tail --level error` has the error."
