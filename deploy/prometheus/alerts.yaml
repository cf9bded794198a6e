# Alerts for Prometheus. `page`: clients get errors, or data is at risk. `ticket`: deal with it today.
# docs/alerts.md says what to do about each; `runbook_url` is relative to the root of the project.
#
# The rules expect the nodes in a job called `starling`. If one Prometheus watches several clusters, give
# the nodes of each a label `cluster`: prometheus.yaml shows both.
# Recorders (`starling backup follow`) belong in a job called `starling-history`.
groups:
  - name: starling-nodes
    rules:
      - alert: StarlingNodeDown
        expr: up{job="starling"} == 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: >-
            Start this node again, unless `starling cluster status` says that it is opening its data. Stop no
            other node until it is back. Clients use the others meanwhile.
          runbook_url: docs/alerts.md#starlingnodedown

      # Two nodes, or half of a cluster of one or two.
      - alert: StarlingQuorumAtRisk
        expr: >-
          count by (cluster, job) (up{job="starling"} == 0) >= 2
          or count by (cluster, job) (up{job="starling"} == 0)
          and avg by (cluster, job) (up{job="starling"}) <= 0.5
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "{{ if eq $value 1.0 }}A node is{{ else }}{{ $value }} nodes are{{ end }} down: keys may be out of reach"
          description: >-
            Start one of these nodes now, whichever is quickest. Don't rebuild, replace or wipe any of
            them before you know that its data is gone.
          runbook_url: docs/alerts.md#starlingquorumatrisk

      # Nodes show this metric only while they serve.
      - alert: StarlingNodeNotReady
        expr: up{job="starling"} == 1 unless starling_repair_debt_seconds
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} runs, but does not serve"
          description: "Ask it why: `curl http://{{ $labels.instance }}/readyz`."
          runbook_url: docs/alerts.md#starlingnodenotready

      # Some node considers more nodes down than really are down.
      - alert: StarlingNodesCutOff
        expr: >-
          max by (cluster, job) (sum by (cluster, job, instance) (starling_member_state{state="down"}))
          > count by (cluster, job) (up{job="starling"}) - count by (cluster, job) (starling_repair_debt_seconds)
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: Nodes that run can't reach one another
          description: >-
            Run `starling cluster status` through each node. If the results of two nodes differ, check the network
            between them, starting with the peer port.
          runbook_url: docs/alerts.md#starlingnodescutoff

      - alert: StarlingNotMonitored
        expr: absent(up{job="starling"})
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: Prometheus watches no Starling node, so no other alert can fire
          description: >-
            Check the targets of Prometheus: the job of the nodes has to be called `starling`.
          runbook_url: docs/alerts.md#starlingnotmonitored

  - name: starling-exact-buckets
    rules:
      - alert: StarlingExactBucketDown
        expr: sum by (cluster, job) (starling_exact_groups{state=~"lost|no-leader"}) > 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: An exact bucket has no leader, so its requests fail
          description: >-
            `starling cluster status` names the bucket, and the nodes to start. Accept no loss before
            you know that their disks are gone.
          runbook_url: docs/alerts.md#starlingexactbucketdown

      - alert: StarlingExactBucketUnsettled
        expr: sum by (cluster, job, instance) (starling_exact_groups{state=~"joining|changing|leaving"}) > 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "Exact buckets whose members have been changing on {{ $labels.instance }} for half an hour: {{ $value }}"
          description: Run `starling cluster status`, and start the nodes that are down. Stop no other node.
          runbook_url: docs/alerts.md#starlingexactbucketunsettled

      # A restart of a node costs at most one election for each of its groups.
      - alert: StarlingLeadersChanging
        expr: >-
          sum by (cluster, job) (increase(starling_exact_elections_total[10m]))
          > 5 * max by (cluster, job) (sum by (cluster, job, instance) (starling_exact_groups))
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: Exact buckets keep electing new leaders
          description: Look for a slow disk or a dead link in `starling cluster status`.
          runbook_url: docs/alerts.md#starlingleaderschanging

      # A node that keeps relapsing is back for moments.
      - alert: StarlingNodeSick
        expr: max_over_time(starling_sick[2m]) == 1
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has stepped aside, because of its slow {{ $labels.reason }}"
          description: Run `starling cluster status`, and remove the cause on that machine.
          runbook_url: docs/alerts.md#starlingnodesick

  - name: starling-data
    rules:
      # Other replicas replace damaged records within a minute.
      - alert: StarlingKeysDamaged
        expr: starling_quarantined_keys > 0
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "Damaged keys on {{ $labels.instance }} that no other node could repair: {{ $value }}"
          description: >-
            Start all nodes that are down: one of them may have the last good copy. Accept no loss
            before that.
          runbook_url: docs/alerts.md#starlingkeysdamaged

      - alert: StarlingReplicasIncomplete
        expr: >-
          starling_incomplete_vnodes > 0 unless delta(starling_incomplete_vnodes[30m]) < 0
          unless on (cluster, job, instance) sum by (cluster, job, instance) (
            rate(starling_replica_calls_total{message="page",outcome="ok"}[10m])
          ) > 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "Replicas on {{ $labels.instance }} that lack data and do not get it: {{ $value }}"
          description: >-
            Start the nodes that are down: the incomplete replicas copy their missing data from other nodes. Until
            then, reads don't count these replicas, so stop no other node.
          runbook_url: docs/alerts.md#starlingreplicasincomplete

      # While a node is down, nothing can be compared with it.
      - alert: StarlingReplicasNotCompared
        expr: >-
          max by (cluster, job) (starling_repair_debt_seconds) > 600
          unless on (cluster, job) up{job="starling"} == 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "Replicas were not compared for {{ $value | humanizeDuration }}: they may differ"
          description: >-
            `starling cluster repair` names the two nodes. Check their logs.
          runbook_url: docs/alerts.md#starlingreplicasnotcompared

      - alert: StarlingHintsStuck
        expr: >-
          sum by (cluster, job, target) (
            starling_hints_stored
            and on (cluster, job, instance, target)
            label_replace(starling_member_state{state="up"} == 1, "target", "$1", "node", "(.+)")
          ) > 0
          unless sum by (cluster, job, target) (delta(starling_hints_stored[15m])) < 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.target }} is up, but its hints can't be delivered: {{ $value }}"
          description: >-
            Check the log of {{ $labels.target }}: its disk may be full or failing, or it is overloaded.
          runbook_url: docs/alerts.md#starlinghintsstuck

      # Must last several minutes, because a few dropped hints are repaired before anybody looks.
      - alert: StarlingHintsDropped
        expr: sum by (cluster, job) (increase(starling_hints_total{outcome="dropped"}[10m])) > 0
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: Writes that a node misses are no longer kept for it
          description: >-
            Start the node that is down. Once it is back, run `starling cluster repair --wait` before you stop
            another one. It gets the missed writes from repair, which is slower than hints.
          runbook_url: docs/alerts.md#starlinghintsdropped

      # Nodes ask one another for their progress while a transition runs. It is stuck if the messages that
      # advance it no longer reach some node, or if there are none.
      - alert: StarlingChangeStuck
        expr: >-
          sum by (cluster, job) (rate(starling_replica_calls_total{message="progress"}[5m])) > 0
          and on (cluster, job) (
            sum by (cluster, job) (rate(starling_replica_calls_total{
              message=~"digests|same-roots|lacks", outcome=~"not-sent|timeout|broken"
            }[5m])) > 0
            or sum by (cluster, job) (up{job="starling"})
            unless sum by (cluster, job) (rate(starling_replica_calls_total{
              message=~"page|digests|same-roots|lacks", outcome="ok"
            }[15m])) > 0
          )
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: A transition is stuck
          description: >-
            `starling cluster status` says which node it waits for, and what to do.
          runbook_url: docs/alerts.md#starlingchangestuck

  # An alarm that was raised before the first scrape does not show as an increase, so it counts for an hour
  # after the start.
  - name: starling-alarms
    rules:
      - alert: StarlingAlarm
        expr: >-
          (
            increase(starling_alarms_total[1h]) > 0
            or starling_alarms_total > 0
            and on (cluster, job, instance) starling_process_start_time_seconds > time() - 3600
          )
          and starling_alarms_total{kind=~"forked-state|kept-store|keys-set-aside|lost-deletions|lost-history|members-differ|missing-file|one-dot-two-values|sole-copy-restored"}
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} raised the alarm {{ $labels.kind }}: acknowledged writes may be at risk"
          description: >-
            Check its log for the error at that time. Don't start, copy or restore any data directory before you
            know the cause.
          runbook_url: docs/alerts.md#starlingalarm

      - alert: StarlingFault
        expr: >-
          (
            increase(starling_alarms_total[1h]) > 0
            or starling_alarms_total > 0
            and on (cluster, job, instance) starling_process_start_time_seconds > time() - 3600
          )
          unless starling_alarms_total{kind=~"forked-state|kept-store|keys-set-aside|lost-deletions|lost-history|members-differ|missing-file|one-dot-two-values|sole-copy-restored"}
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} met a fault: {{ $labels.kind }}"
          description: >-
            Check its log for the error at that time. The node continues, but its disk may be failing.
          runbook_url: docs/alerts.md#starlingfault

      # The metric keeps its last value, so it counts only while it changes.
      - alert: StarlingClocksApart
        expr: starling_clock_drift_seconds > 0.5 and changes(starling_clock_drift_seconds[5m]) > 0
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "The clock of {{ $labels.peer }} is {{ $value | humanizeDuration }} ahead of that of {{ $labels.instance }}"
          description: >-
            Check on both machines that the time is synchronised (`timedatectl`). Until then, values expire
            at the wrong time, and the wrong write may win in buckets with `lww`.
          runbook_url: docs/alerts.md#starlingclocksapart

      # Needs no writes. A node reads its clock at some moment of the scrape, so the limit includes the slowest scrape.
      - alert: StarlingClockWrong
        expr: >-
          abs(
            starling_clock_seconds - timestamp(starling_clock_seconds)
            - on (cluster, job) group_left ()
            quantile by (cluster, job) (0.5, starling_clock_seconds - timestamp(starling_clock_seconds))
          ) > on (cluster, job) group_left ()
          0.5 + max by (cluster, job) (scrape_duration_seconds and starling_clock_seconds)
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong by {{ $value | humanizeDuration }}"
          description: >-
            Correct it (`timedatectl`). Unless most nodes outvote it, values expire at the wrong time, and an older write can win in
            buckets that use `lww`.
          runbook_url: docs/alerts.md#starlingclockwrong

      # In the last 14 days and the last quarter of a token's life. Tokens for a day or less are meant to expire.
      - alert: StarlingTokenExpires
        expr: >-
          min by (cluster, job, name, id) (
            starling_token_expiry_timestamp_seconds - time() < 14 * 86400
            < (starling_token_expiry_timestamp_seconds - starling_token_created_timestamp_seconds > 86400) / 4
          )
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "The token {{ $labels.name }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Create a second token with this name, and give it to the clients. Then run
            `starling token revoke {{ $labels.id }}`.
          runbook_url: docs/alerts.md#starlingtokenexpires

      # The metric is 0 before the first backup.
      - alert: StarlingBackupOld
        expr: time() - max by (cluster, job) (starling_last_backup_timestamp_seconds > 0) > 36 * 3600
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "The last complete backup ended {{ $value | humanizeDuration }} ago"
          description: Read the log of the job that runs `starling backup create`.
          runbook_url: docs/alerts.md#starlingbackupold

      # Nodes whose certificates have expired can't reach one another.
      - alert: StarlingCertificateExpires
        expr: starling_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Renew it. The node takes it up without a restart.
          runbook_url: docs/alerts.md#starlingcertificateexpires

  - name: starling-disks
    rules:
      - alert: StarlingDiskFailing
        expr: starling_storage_failing == 1
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "The disk of {{ $labels.instance }} fails or hangs: the node accepts no writes"
          description: >-
            Check the logs of the node and of the kernel. Stop no other node until this one accepts writes again,
            or has been replaced.
          runbook_url: docs/alerts.md#starlingdiskfailing

      - alert: StarlingDiskSlow
        expr: rate(starling_storage_sync_seconds_total[2m]) / rate(starling_storage_syncs_total[2m]) > 0.25
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow: {{ $value | humanizeDuration }} a sync"
          description: See whether another program uses the disk, or whether it is throttled or failing.
          runbook_url: docs/alerts.md#starlingdiskslow

      # Less than 1 GiB or 15 % is free, or less than 40 % and it will be used up within a day at the
      # current rate.
      - alert: StarlingDiskFilling
        expr: >-
          starling_storage_free_bytes < 2 ^ 30
          or starling_storage_free_bytes < 0.15 * (starling_storage_free_bytes + starling_storage_disk_bytes)
          or starling_storage_free_bytes < 0.4 * (starling_storage_free_bytes + starling_storage_disk_bytes)
          and predict_linear(starling_storage_free_bytes[6h], 86400) < 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B left"
          description: >-
            Free space, enlarge the disk or add a node. All nodes fill at about the same rate, so check the others
            too.
          runbook_url: docs/alerts.md#starlingdiskfilling

      - alert: StarlingDiskFull
        expr: increase(starling_writes_refused_total{reason="disk-full"}[5m]) > 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} refuses writes because its disk or another replica's is full"
          description: >-
            Free space on the disks that `starling cluster status` names, but touch nothing in the data directory.
          runbook_url: docs/alerts.md#starlingdiskfull

  - name: starling-requests
    rules:
      # Requests that a limit refuses are left out of both shares: a flood of them would hide the errors of other clients.
      - alert: StarlingRequestsFailing
        expr: >-
          sum by (cluster, job) (rate(starling_requests_total{
            operation=~"get|head|put|edit|patch|delete|batch|list|find",
            outcome=~"internal|unavailable|not-ready|timeout|level-not-reached|disk-full"
          }[3m]))
          / sum by (cluster, job) (rate(starling_requests_total{
            operation=~"get|head|put|edit|patch|delete|batch|list|find",
            outcome!~"rate-limited|quota-exceeded"
          }[3m]))
          > 0.01
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests for keys fail"
          description: >-
            `starling cluster status` says whether nodes are down or partitions have no quorum: start these
            nodes first.
          runbook_url: docs/alerts.md#starlingrequestsfailing

      - alert: StarlingOverloaded
        expr: >-
          sum by (cluster, job) (rate(starling_requests_total{outcome=~"overloaded|too-many-connections"}[3m]))
          / sum by (cluster, job) (rate(starling_requests_total{
            operation!~"operations|replication", outcome!~"rate-limited|quota-exceeded"
          }[3m]))
          > 0.05
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests are refused because nodes are overloaded"
          description: >-
            Find the client that sends more than usual, and slow it down. Spread clients over all nodes.
          runbook_url: docs/alerts.md#starlingoverloaded

      # Only above a request a second: otherwise a single slow one would count.
      - alert: StarlingRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (cluster, job, operation, le) (
            rate(starling_request_seconds_bucket{operation=~"get|put|edit",outcome="ok"}[10m])
          )) > 0.5
          and sum by (cluster, job, operation) (
            rate(starling_request_seconds_count{operation=~"get|put|edit",outcome="ok"}[10m])
          ) > 1
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "One {{ $labels.operation }} in a hundred takes longer than {{ $value | humanizeDuration }}"
          description: >-
            The Grafana dashboard shows which node is slow, and whether its disk, its processor or a peer is the
            cause.
          runbook_url: docs/alerts.md#starlingrequestsslow

      # A node reports a key for five minutes after its last use, so a key that was resolved at once does not fire.
      - alert: StarlingManySiblings
        expr: max by (cluster, job, bucket) (starling_bucket_most_siblings) >= 20
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "A key in the bucket {{ $labels.bucket }} has {{ $value }} siblings"
          description: "`starling top` lists the keys. Their clients have to merge siblings, and write with a context."
          runbook_url: docs/alerts.md#starlingmanysiblings

      - alert: StarlingQuotaNearlyUsed
        expr: max by (cluster, job, bucket) (starling_bucket_quota_ratio) >= 0.9
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The bucket {{ $labels.bucket }} uses {{ $value | humanizePercentage }} of its quota"
          description: Delete keys, or raise `stored_bytes` with `starling bucket set`. Above the quota, writes fail.
          runbook_url: docs/alerts.md#starlingquotanearlyused

      - alert: StarlingAuditLinesLost
        expr: increase(starling_audit_lines_total{outcome="lost"}[10m]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} loses lines of its audit log"
          description: Check the disk of `audit.file`. Writes go on, and are not recorded.
          runbook_url: docs/alerts.md#starlingauditlineslost

  - name: starling-sites
    rules:
      # The lowest value counts, because a node that is cut off from the puller has old figures.
      - alert: StarlingSiteBehind
        expr: >-
          min by (cluster, job, site, bucket) (starling_site_behind_seconds) > 300
          unless on (cluster, job, site, bucket) starling_site_state{state="copying"} == 1
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The bucket {{ $labels.bucket }} is {{ $value | humanizeDuration }} behind the site {{ $labels.site }}"
          description: "`starling site status` shows whether the pull fails. Newer writes would be lost with that site."
          runbook_url: docs/alerts.md#starlingsitebehind

      # Without the label `state`, so that a change between these states does not restart the hour.
      - alert: StarlingSiteStuck
        expr: max by (cluster, job, site, bucket) (starling_site_state{state=~"waiting|failing|differs"}) == 1
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "The pull of the bucket {{ $labels.bucket }} from the site {{ $labels.site }} is stuck"
          description: "`starling site status` shows the state and the error. Meanwhile deleted keys are not purged."
          runbook_url: docs/alerts.md#starlingsitestuck

      # The lowest value counts, as in StarlingSiteBehind. A site that is down fires both alerts.
      - alert: StarlingSiteNotPulling
        expr: min by (cluster, job, site, bucket) (starling_site_reverse_behind_seconds) > 300
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The site {{ $labels.site }} lacks the last {{ $value | humanizeDuration }} of writes to the bucket {{ $labels.bucket }}"
          description: "`starling site status` shows that site's pull under REVERSE. These writes would be lost with this site."
          runbook_url: docs/alerts.md#starlingsitenotpulling

      # Each bucket's pull compares the clocks of two nodes, so one wrong node may show in only one bucket.
      - alert: StarlingSiteClockWrong
        expr: max by (cluster, job, site) (min by (cluster, job, site, bucket) (abs(starling_site_clock_ahead_seconds))) > 5
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The clocks of this site and the site {{ $labels.site }} differ by {{ $value | humanizeDuration }}"
          description: >-
            Check at both sites that the time is synchronised (`timedatectl`). Until then, values expire at the wrong
            time, and an older write can win in buckets that use `lww`.
          runbook_url: docs/alerts.md#starlingsiteclockwrong

  # Each recorder counts by itself, because two recorders may write to different targets.
  - name: starling-history
    rules:
      - alert: StarlingHistoryBehind
        expr: starling_history_behind_seconds > 300
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The history of the bucket {{ $labels.bucket }} is {{ $value | humanizeDuration }} behind"
          description: "Read the log of the recorder {{ $labels.instance }}. Newer writes can't be restored or undone."
          runbook_url: docs/alerts.md#starlinghistorybehind

      - alert: StarlingHistoryStopped
        expr: up{job="starling-history"} unless starling_history_buckets > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The recorder {{ $labels.instance }} {{ if eq $value 0.0 }}does not respond{{ else }}follows no bucket{{ end }}"
          description: Read its log with `journalctl -u starling-history`.
          runbook_url: docs/alerts.md#starlinghistorystopped
