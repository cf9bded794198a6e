# promtool test rules alerts.test.yaml
#
# Each alert fires in its situation, but not in a healthy cluster or after a brief incident.
rule_files:
  - alerts.yaml

evaluation_interval: 1m

tests:
  - name: A healthy cluster, with a little of what happens in any
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x120}
      - {series: 'up{job="starling",instance="node-2:7070"}', values: 1x120}
      - {series: 'up{job="starling",instance="node-3:7070"}', values: 1x120}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-1:7070"}', values: 0 30 61 12 45x116}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-2:7070"}', values: 0 30 61 12 45x116}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-3:7070"}', values: 0 30 61 12 45x116}
      - {series: 'starling_member_state{job="starling",instance="node-1:7070",node="node-2",state="up"}', values: 1x120}
      - {series: 'starling_member_state{job="starling",instance="node-1:7070",node="node-2",state="down"}', values: 0x120}
      - {series: 'starling_quarantined_keys{job="starling",instance="node-1:7070"}', values: 0x120}
      - {series: 'starling_incomplete_vnodes{job="starling",instance="node-1:7070"}', values: 0x120}
      - {series: 'starling_hints_total{job="starling",instance="node-1:7070",outcome="replayed"}', values: 0+60x120}
      - {series: 'starling_hints_total{job="starling",instance="node-1:7070",outcome="dropped"}', values: 9x120}
      - {series: 'starling_alarms_total{job="starling",instance="node-1:7070",kind="corrupt-record"}', values: 1x120}
      - {series: 'starling_storage_failing{job="starling",instance="node-1:7070"}', values: 0x60 1x1 0x58}
      - {series: 'starling_certificate_expiry_timestamp_seconds{job="starling",instance="node-1:7070"}', values: 63072000x120}
      - {series: 'starling_storage_free_bytes{job="starling",instance="node-1:7070"}', values: 100000000000-1000000x120}
      - {series: 'starling_storage_disk_bytes{job="starling",instance="node-1:7070"}', values: 50000000000+1000000x120}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="get",level="",outcome="ok"}', values: 0+60000x120}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="get",level="",outcome="not-found"}', values: 0+6000x120}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",level="",outcome="timeout"}', values: 0+60x120}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",level="",outcome="overloaded"}', values: 0+600x120}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="get",outcome="ok",le="0.25"}', values: 0+59900x120}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="get",outcome="ok",le="0.5"}', values: 0+60000x120}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="get",outcome="ok",le="+Inf"}', values: 0+60000x120}
      - {series: 'starling_request_seconds_count{job="starling",instance="node-1:7070",operation="get",outcome="ok"}', values: 0+60000x120}
      - {series: 'starling_clock_drift_seconds{job="starling",instance="node-1:7070",peer="node-2"}', values: 0.7x120}
      - {series: 'starling_replica_calls_total{job="starling",instance="node-1:7070",peer="node-2",message="roots",outcome="ok"}', values: 0+60x120}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 2h, exp_samples: []}

  - name: One node restarts
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-2:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-3:7070"}', values: 1x5 0x3 1x20}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-1:7070"}', values: 30x30}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-2:7070"}', values: 30x30}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-3:7070"}', values: 30x5 _x8 30x15}
      - {series: 'starling_member_state{job="starling",instance="node-1:7070",node="node-3",state="down"}', values: 0x5 1x3 0x20}
    alert_rule_test:
      - {eval_time: 9m, alertname: StarlingNodeDown, exp_alerts: []}
      - {eval_time: 9m, alertname: StarlingQuorumAtRisk, exp_alerts: []}
      - {eval_time: 9m, alertname: StarlingNodesCutOff, exp_alerts: []}
      - {eval_time: 13m, alertname: StarlingNodeNotReady, exp_alerts: []}

  - name: A node is down
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-2:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-3:7070"}', values: 1x5 0x25}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-1:7070"}', values: 30x5 60+60x25}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-2:7070"}', values: 30x5 60+60x25}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-3:7070"}', values: 30x5 stale}
      - {series: 'starling_member_state{job="starling",instance="node-1:7070",node="node-3",state="down"}', values: 0x5 1x25}
      - {series: 'starling_member_state{job="starling",instance="node-2:7070",node="node-3",state="down"}', values: 0x5 1x25}
      - {series: 'starling_member_state{job="starling",instance="node-1:7070",node="node-3",state="up"}', values: 1x5 0x25}
      - {series: 'starling_hints_stored{job="starling",instance="node-1:7070",target="node-3"}', values: _x5 10+10x25}
    alert_rule_test:
      - {eval_time: 8m, alertname: StarlingNodeDown, exp_alerts: []}
      - eval_time: 12m
        alertname: StarlingNodeDown
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-3:7070"}
            exp_annotations:
              summary: node-3:7070 does not respond
              description: >-
                Start this node again, unless `starling cluster status` says that it is opening its data. Stop no
                other node until it is back. Clients use the others meanwhile.
              runbook_url: docs/alerts.md#starlingnodedown
      - {eval_time: 30m, alertname: StarlingQuorumAtRisk, exp_alerts: []}
      - {eval_time: 30m, alertname: StarlingNodeNotReady, exp_alerts: []}
      - {eval_time: 30m, alertname: StarlingNodesCutOff, exp_alerts: []}
      - {eval_time: 30m, alertname: StarlingReplicasNotCompared, exp_alerts: []}
      - {eval_time: 30m, alertname: StarlingHintsStuck, exp_alerts: []}

  - name: Two of three nodes are down
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-2:7070"}', values: 1x5 0x25}
      - {series: 'up{job="starling",instance="node-3:7070"}', values: 1x5 0x25}
    alert_rule_test:
      - {eval_time: 6m, alertname: StarlingQuorumAtRisk, exp_alerts: []}
      - eval_time: 9m
        alertname: StarlingQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: page, job: starling}
            exp_annotations:
              summary: "2 nodes are down: keys may be out of reach"
              description: >-
                Start one of these nodes now, whichever is quickest. Don't rebuild, replace or wipe any of them
                before you know that its data is gone.
              runbook_url: docs/alerts.md#starlingquorumatrisk

  - name: The only node is down
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x5 0x25}
    alert_rule_test:
      - {eval_time: 6m, alertname: StarlingQuorumAtRisk, exp_alerts: []}
      - eval_time: 9m
        alertname: StarlingQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: page, job: starling}
            exp_annotations:
              summary: "A node is down: keys may be out of reach"
              description: >-
                Start one of these nodes now, whichever is quickest. Don't rebuild, replace or wipe any of them
                before you know that its data is gone.
              runbook_url: docs/alerts.md#starlingquorumatrisk

  - name: A node runs, but does not serve
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-2:7070"}', values: 1x30}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-1:7070"}', values: 30x30}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-2:7070"}', values: 30x5 stale}
    alert_rule_test:
      - {eval_time: 12m, alertname: StarlingNodeNotReady, exp_alerts: []}
      - eval_time: 18m
        alertname: StarlingNodeNotReady
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-2:7070"}
            exp_annotations:
              summary: node-2:7070 runs, but does not serve
              description: >-
                Ask it why: `curl http://node-2:7070/readyz`.
              runbook_url: docs/alerts.md#starlingnodenotready

  - name: Two nodes that run can't reach one another
    interval: 1m
    input_series:
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-1:7070"}', values: 30x30}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-2:7070"}', values: 30x30}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-3:7070"}', values: 30x30}
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-2:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-3:7070"}', values: 1x30}
      - {series: 'starling_member_state{job="starling",instance="node-1:7070",node="node-2",state="down"}', values: 0x5 1x25}
      - {series: 'starling_member_state{job="starling",instance="node-1:7070",node="node-3",state="down"}', values: 0x30}
      - {series: 'starling_member_state{job="starling",instance="node-2:7070",node="node-1",state="down"}', values: 0x5 1x25}
    alert_rule_test:
      - {eval_time: 8m, alertname: StarlingNodesCutOff, exp_alerts: []}
      - eval_time: 12m
        alertname: StarlingNodesCutOff
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling}
            exp_annotations:
              summary: Nodes that run can't reach one another
              description: >-
                Run `starling cluster status` through each node. If the results of two nodes differ, check the
                network between them, starting with the peer port.
              runbook_url: docs/alerts.md#starlingnodescutoff

  - name: No node is watched
    interval: 1m
    input_series:
      - {series: 'up{job="other",instance="127.0.0.1:9090"}', values: 1x30}
    alert_rule_test:
      - {eval_time: 9m, alertname: StarlingNotMonitored, exp_alerts: []}
      - eval_time: 11m
        alertname: StarlingNotMonitored
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling}
            exp_annotations:
              summary: Prometheus watches no Starling node, so no other alert can fire
              description: >-
                Check the targets of Prometheus: the job of the nodes has to be called `starling`.
              runbook_url: docs/alerts.md#starlingnotmonitored

  - name: Keys are damaged
    interval: 1m
    input_series:
      - {series: 'starling_quarantined_keys{job="starling",instance="node-1:7070"}', values: 0x5 3x25}
      - {series: 'starling_quarantined_keys{job="starling",instance="node-2:7070"}', values: 0x5 7x2 0x20}
    alert_rule_test:
      - {eval_time: 7m, alertname: StarlingKeysDamaged, exp_alerts: []}
      - eval_time: 17m
        alertname: StarlingKeysDamaged
        exp_alerts:
          - exp_labels: {severity: page, job: starling, instance: "node-1:7070"}
            exp_annotations:
              summary: "Damaged keys on node-1:7070 that no other node could repair: 3"
              description: >-
                Start all nodes that are down: one of them may have the last good copy. Accept no loss before
                that.
              runbook_url: docs/alerts.md#starlingkeysdamaged

  - name: One replica stays incomplete, another one is being filled
    interval: 1m
    input_series:
      - {series: 'starling_incomplete_vnodes{job="starling",instance="node-1:7070"}', values: 0x5 4x90}
      - {series: 'starling_incomplete_vnodes{job="starling",instance="node-2:7070"}', values: 0x5 900-10x85}
    alert_rule_test:
      - {eval_time: 20m, alertname: StarlingReplicasIncomplete, exp_alerts: []}
      - eval_time: 80m
        alertname: StarlingReplicasIncomplete
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-1:7070"}
            exp_annotations:
              summary: "Replicas on node-1:7070 that lack data and do not get it: 4"
              description: >-
                Start the nodes that are down: the incomplete replicas copy their missing data from other nodes.
                Until then, reads don't count these replicas, so stop no other node.
              runbook_url: docs/alerts.md#starlingreplicasincomplete

  - name: Two nodes that are up don't compare their replicas
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x30}
      - {series: 'up{job="starling",instance="node-2:7070"}', values: 1x30}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-1:7070"}', values: 0+60x30}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-2:7070"}', values: 0+60x11 0x19}
    alert_rule_test:
      - {eval_time: 12m, alertname: StarlingReplicasNotCompared, exp_alerts: []}
      - eval_time: 20m
        alertname: StarlingReplicasNotCompared
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling}
            exp_annotations:
              summary: "Replicas were not compared for 20m 0s: they may differ"
              description: >-
                `starling cluster repair` names the two nodes. Check their logs.
              runbook_url: docs/alerts.md#starlingreplicasnotcompared

  - name: A node that is up does not take its hints, another one gets them
    interval: 1m
    input_series:
      - {series: 'starling_member_state{job="starling",instance="node-1:7070",node="node-2",state="up"}', values: 1x60}
      - {series: 'starling_member_state{job="starling",instance="node-2:7070",node="node-3",state="up"}', values: 1x60}
      - {series: 'starling_hints_stored{job="starling",instance="node-1:7070",target="node-2"}', values: _x5 40x55}
      - {series: 'starling_hints_stored{job="starling",instance="node-2:7070",target="node-3"}', values: _x5 900-100x8 stale}
    alert_rule_test:
      - {eval_time: 30m, alertname: StarlingHintsStuck, exp_alerts: []}
      - eval_time: 36m
        alertname: StarlingHintsStuck
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, target: node-2}
            exp_annotations:
              summary: "node-2 is up, but its hints can't be delivered: 40"
              description: >-
                Check the log of node-2: its disk may be full or failing, or it is overloaded.
              runbook_url: docs/alerts.md#starlinghintsstuck

  - name: Hints are dropped for long
    interval: 1m
    input_series:
      - {series: 'starling_hints_total{job="starling",instance="node-1:7070",outcome="dropped"}', values: 0x5 0+10x55}
    alert_rule_test:
      - {eval_time: 15m, alertname: StarlingHintsDropped, exp_alerts: []}
      - eval_time: 25m
        alertname: StarlingHintsDropped
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling}
            exp_annotations:
              summary: Writes that a node misses are no longer kept for it
              description: >-
                Start the node that is down. Once it is back, run `starling cluster repair --wait` before you stop
                another one. It gets the missed writes from repair, which is slower than hints.
              runbook_url: docs/alerts.md#starlinghintsdropped

  - name: A few hints are dropped
    interval: 1m
    input_series:
      - {series: 'starling_hints_total{job="starling",instance="node-1:7070",outcome="dropped"}', values: 0x5 0 10 20x55}
    alert_rule_test:
      - {eval_time: 15m, alertname: StarlingHintsDropped, exp_alerts: []}
      - {eval_time: 17m, alertname: StarlingHintsDropped, exp_alerts: []}
      - {eval_time: 20m, alertname: StarlingHintsDropped, exp_alerts: []}
      - {eval_time: 25m, alertname: StarlingHintsDropped, exp_alerts: []}

  - name: A change has moved data, and then no more
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x90}
      - {series: 'starling_replica_calls_total{job="starling",instance="node-1:7070",peer="node-2",message="progress",outcome="ok"}', values: 0x5 0+60x60}
      - {series: 'starling_replica_calls_total{job="starling",instance="node-1:7070",peer="node-2",message="page",outcome="ok"}', values: 0x5 0+900x5 4500x50}
    alert_rule_test:
      - {eval_time: 30m, alertname: StarlingChangeStuck, exp_alerts: []}
      - eval_time: 45m
        alertname: StarlingChangeStuck
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling}
            exp_annotations:
              summary: A transition is stuck
              description: >-
                `starling cluster status` says which node it waits for, and what to do.
              runbook_url: docs/alerts.md#starlingchangestuck

  - name: A change can't reach a node that it needs
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x90}
      - {series: 'starling_replica_calls_total{job="starling",instance="node-1:7070",peer="node-2",message="progress",outcome="ok"}', values: 0x5 0+60x60}
      - {series: 'starling_replica_calls_total{job="starling",instance="node-1:7070",peer="node-2",message="lacks",outcome="ok"}', values: 0x5 0+60x60}
      - {series: 'starling_replica_calls_total{job="starling",instance="node-1:7070",peer="node-3",message="lacks",outcome="not-sent"}', values: 0x5 0+60x60}
    alert_rule_test:
      - {eval_time: 15m, alertname: StarlingChangeStuck, exp_alerts: []}
      - eval_time: 30m
        alertname: StarlingChangeStuck
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling}
            exp_annotations:
              summary: A transition is stuck
              description: >-
                `starling cluster status` says which node it waits for, and what to do.
              runbook_url: docs/alerts.md#starlingchangestuck

  - name: A change takes long, but moves data
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x90}
      - {series: 'starling_replica_calls_total{job="starling",instance="node-1:7070",peer="node-2",message="progress",outcome="ok"}', values: 0x5 0+60x90}
      - {series: 'starling_replica_calls_total{job="starling",instance="node-1:7070",peer="node-2",message="page",outcome="ok"}', values: 0x5 0+900x90}
    alert_rule_test:
      - {eval_time: 80m, alertname: StarlingChangeStuck, exp_alerts: []}

  - name: Alarms, new and old
    interval: 1m
    input_series:
      - {series: 'starling_process_start_time_seconds{job="starling",instance="node-1:7070"}', values: _x9 500x150}
      - {series: 'starling_process_start_time_seconds{job="starling",instance="node-2:7070"}', values: -90000x150}
      - {series: 'starling_alarms_total{job="starling",instance="node-1:7070",kind="forked-state"}', values: _x9 1x150}
      - {series: 'starling_alarms_total{job="starling",instance="node-2:7070",kind="corrupt-record"}', values: 4x9 5x150}
      - {series: 'starling_alarms_total{job="starling",instance="node-3:7070",kind="lost-history"}', values: 0x150}
    alert_rule_test:
      - {eval_time: 8m, alertname: StarlingAlarm, exp_alerts: []}
      - eval_time: 10m
        alertname: StarlingAlarm
        exp_alerts:
          - exp_labels: {severity: page, job: starling, instance: "node-1:7070", kind: forked-state}
            exp_annotations:
              summary: "node-1:7070 raised the alarm forked-state: acknowledged writes may be at risk"
              description: >-
                Check its log for the error at that time. Don't start, copy or restore any data directory before
                you know the cause.
              runbook_url: docs/alerts.md#starlingalarm
      - eval_time: 10m
        alertname: StarlingFault
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-2:7070", kind: corrupt-record}
            exp_annotations:
              summary: "node-2:7070 met a fault: corrupt-record"
              description: >-
                Check its log for the error at that time. The node continues, but its disk may be failing.
              runbook_url: docs/alerts.md#starlingfault
      - eval_time: 65m
        alertname: StarlingAlarm
        exp_alerts:
          - exp_labels: {severity: page, job: starling, instance: "node-1:7070", kind: forked-state}
            exp_annotations:
              summary: "node-1:7070 raised the alarm forked-state: acknowledged writes may be at risk"
              description: >-
                Check its log for the error at that time. Don't start, copy or restore any data directory before
                you know the cause.
              runbook_url: docs/alerts.md#starlingalarm
      - {eval_time: 2h, alertname: StarlingAlarm, exp_alerts: []}
      - {eval_time: 2h, alertname: StarlingFault, exp_alerts: []}

  - name: A clock is ahead, and another one was for a moment
    interval: 1m
    input_series:
      - {series: 'starling_clock_drift_seconds{job="starling",instance="node-1:7070",peer="node-2"}', values: _x5 2.001 2.002 2.001 2.003 2.002 2.001 2.002 2.001 2.003 2.002 2.001 2.002 2.001 2.003 2.002 2.001 2.002 2.001 2.003 2.002 2.001 2.002 2.001 2.003 2.002}
      - {series: 'starling_clock_drift_seconds{job="starling",instance="node-1:7070",peer="node-3"}', values: _x5 2.001 2.002 2.003x30}
    alert_rule_test:
      - {eval_time: 15m, alertname: StarlingClocksApart, exp_alerts: []}
      - eval_time: 25m
        alertname: StarlingClocksApart
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-1:7070", peer: node-2}
            exp_annotations:
              summary: The clock of node-2 is 2.001s ahead of that of node-1:7070
              description: >-
                Check on both machines that the time is synchronised (`timedatectl`). Until then, values expire
                at the wrong time, and the wrong write may win in buckets with `lww`.
              runbook_url: docs/alerts.md#starlingclocksapart

  - name: "Disks fill: nearly full, full within a day, and full for long without getting fuller"
    interval: 1m
    input_series:
      - {series: 'starling_storage_free_bytes{job="starling",instance="node-1:7070"}', values: 10000000000x120}
      - {series: 'starling_storage_disk_bytes{job="starling",instance="node-1:7070"}', values: 90000000000x120}
      - {series: 'starling_storage_free_bytes{job="starling",instance="node-2:7070"}', values: 40000000000-50000000x120}
      - {series: 'starling_storage_disk_bytes{job="starling",instance="node-2:7070"}', values: 60000000000+50000000x120}
      - {series: 'starling_storage_free_bytes{job="starling",instance="node-3:7070"}', values: 39000000000x120}
      - {series: 'starling_storage_disk_bytes{job="starling",instance="node-3:7070"}', values: 61000000000x120}
    alert_rule_test:
      - {eval_time: 20m, alertname: StarlingDiskFilling, exp_alerts: []}
      - eval_time: 2h
        alertname: StarlingDiskFilling
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-1:7070"}
            exp_annotations:
              summary: The disk of node-1:7070 has only 9.313GiB left
              description: >-
                Free space, enlarge the disk or add a node. All nodes fill at about the same rate, so check the
                others too.
              runbook_url: docs/alerts.md#starlingdiskfilling
          - exp_labels: {severity: ticket, job: starling, instance: "node-2:7070"}
            exp_annotations:
              summary: The disk of node-2:7070 has only 31.66GiB left
              description: >-
                Free space, enlarge the disk or add a node. All nodes fill at about the same rate, so check the
                others too.
              runbook_url: docs/alerts.md#starlingdiskfilling

  - name: A full disk refuses writes
    interval: 1m
    input_series:
      - {series: 'starling_writes_refused_total{job="starling",instance="node-1:7070",reason="disk-full"}', values: _x5 10+10x25}
    alert_rule_test:
      - {eval_time: 7m, alertname: StarlingDiskFull, exp_alerts: []}
      - eval_time: 10m
        alertname: StarlingDiskFull
        exp_alerts:
          - exp_labels: {severity: page, job: starling, instance: "node-1:7070", reason: disk-full}
            exp_annotations:
              summary: node-1:7070 refuses writes because its disk or another replica's is full
              description: >-
                Free space on the disks that `starling cluster status` names, but touch nothing in the data directory.
              runbook_url: docs/alerts.md#starlingdiskfull

  - name: Requests fail
    interval: 1m
    input_series:
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="get",level="",outcome="ok"}', values: 0+970x30}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",level="",outcome="level-not-reached"}', values: 0x5 0+30x25}
    alert_rule_test:
      - {eval_time: 8m, alertname: StarlingRequestsFailing, exp_alerts: []}
      - eval_time: 15m
        alertname: StarlingRequestsFailing
        exp_alerts:
          - exp_labels: {severity: page, job: starling}
            exp_annotations:
              summary: 3% of the requests for keys fail
              description: >-
                `starling cluster status` says whether nodes are down or partitions have no quorum: start these
                nodes first.
              runbook_url: docs/alerts.md#starlingrequestsfailing

  - name: Edits and queries fail, and nothing else is requested
    interval: 1m
    input_series:
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="edit",level="",outcome="ok"}', values: 0+970x30}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="edit",level="",outcome="timeout"}', values: 0+10x30}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="find",level="",outcome="unavailable"}', values: 0+20x30}
    alert_rule_test:
      - eval_time: 15m
        alertname: StarlingRequestsFailing
        exp_alerts:
          - exp_labels: {severity: page, job: starling}
            exp_annotations:
              summary: 3% of the requests for keys fail
              description: >-
                `starling cluster status` says whether nodes are down or partitions have no quorum: start these
                nodes first.
              runbook_url: docs/alerts.md#starlingrequestsfailing

  - name: Requests fail for two minutes
    interval: 1m
    input_series:
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="get",level="",outcome="ok"}', values: 0+970x30}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",level="",outcome="timeout"}', values: 0x5 0+30x2 60x23}
    alert_rule_test:
      - {eval_time: 7m, alertname: StarlingRequestsFailing, exp_alerts: []}
      - {eval_time: 9m, alertname: StarlingRequestsFailing, exp_alerts: []}
      - {eval_time: 11m, alertname: StarlingRequestsFailing, exp_alerts: []}
      - {eval_time: 13m, alertname: StarlingRequestsFailing, exp_alerts: []}

  - name: Nodes refuse requests, as they are overloaded
    interval: 1m
    input_series:
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="get",level="",outcome="ok"}', values: 0+800x30}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",level="",outcome="overloaded"}', values: 0x5 0+200x25}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="operations",level="",outcome="ok"}', values: 0+9000x30}
    alert_rule_test:
      - {eval_time: 12m, alertname: StarlingOverloaded, exp_alerts: []}
      - eval_time: 20m
        alertname: StarlingOverloaded
        exp_alerts:
          - exp_labels: {severity: page, job: starling}
            exp_annotations:
              summary: 20% of the requests are refused because nodes are overloaded
              description: >-
                Find the client that sends more than usual, and slow it down. Spread clients over all nodes.
              runbook_url: docs/alerts.md#starlingoverloaded
      - {eval_time: 20m, alertname: StarlingRequestsFailing, exp_alerts: []}

  - name: Writes are slow; so are reads, but there are few
    interval: 1m
    input_series:
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="put",outcome="ok",le="0.5"}', values: 0+900x60}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="put",outcome="ok",le="1.0"}', values: 0+1000x60}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="put",outcome="ok",le="+Inf"}', values: 0+1000x60}
      - {series: 'starling_request_seconds_count{job="starling",instance="node-1:7070",operation="put",outcome="ok"}', values: 0+1000x60}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="get",outcome="ok",le="0.5"}', values: 0+0x60}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="get",outcome="ok",le="1.0"}', values: 0+10x60}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="get",outcome="ok",le="+Inf"}', values: 0+10x60}
      - {series: 'starling_request_seconds_count{job="starling",instance="node-1:7070",operation="get",outcome="ok"}', values: 0+10x60}
    alert_rule_test:
      - {eval_time: 14m, alertname: StarlingRequestsSlow, exp_alerts: []}
      - eval_time: 30m
        alertname: StarlingRequestsSlow
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, operation: put}
            exp_annotations:
              summary: One put in a hundred takes longer than 950ms
              description: >-
                The Grafana dashboard shows which node is slow, and whether its disk, its processor or a peer is
                the cause.
              runbook_url: docs/alerts.md#starlingrequestsslow

  - name: Edits are slow
    interval: 1m
    input_series:
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="edit",outcome="ok",le="0.5"}', values: 0+900x60}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="edit",outcome="ok",le="1.0"}', values: 0+1000x60}
      - {series: 'starling_request_seconds_bucket{job="starling",instance="node-1:7070",operation="edit",outcome="ok",le="+Inf"}', values: 0+1000x60}
      - {series: 'starling_request_seconds_count{job="starling",instance="node-1:7070",operation="edit",outcome="ok"}', values: 0+1000x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: StarlingRequestsSlow
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, operation: edit}
            exp_annotations:
              summary: One edit in a hundred takes longer than 950ms
              description: >-
                The Grafana dashboard shows which node is slow, and whether its disk, its processor or a peer is
                the cause.
              runbook_url: docs/alerts.md#starlingrequestsslow

  - name: A disk hangs
    interval: 1m
    input_series:
      - {series: 'starling_storage_failing{job="starling",instance="node-2:7070"}', values: 0x5 1x25}
    alert_rule_test:
      - {eval_time: 6m, alertname: StarlingDiskFailing, exp_alerts: []}
      - eval_time: 10m
        alertname: StarlingDiskFailing
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-2:7070"}
            exp_annotations:
              summary: "The disk of node-2:7070 fails or hangs: the node accepts no writes"
              description: >-
                Check the logs of the node and of the kernel. Stop no other node until this one accepts writes
                again, or has been replaced.
              runbook_url: docs/alerts.md#starlingdiskfailing

  - name: A certificate expires
    interval: 1m
    input_series:
      - {series: 'starling_certificate_expiry_timestamp_seconds{job="starling",instance="node-2:7070"}', values: 871200x120}
    alert_rule_test:
      - {eval_time: 30m, alertname: StarlingCertificateExpires, exp_alerts: []}
      - eval_time: 2h
        alertname: StarlingCertificateExpires
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-2:7070"}
            exp_annotations:
              summary: A certificate of node-2:7070 expires in 10d 0h 0m 0s
              description: Renew it. The node takes it up without a restart.
              runbook_url: docs/alerts.md#starlingcertificateexpires

  - name: One clock is ten minutes ahead, and that of Prometheus is wrong too
    interval: 1m
    input_series:
      - {series: 'starling_clock_seconds{job="starling",instance="node-1:7070"}', values: 100+60x10}
      - {series: 'starling_clock_seconds{job="starling",instance="node-2:7070"}', values: 99.6+60x10}
      - {series: 'starling_clock_seconds{job="starling",instance="node-3:7070"}', values: 700+60x10}
      - {series: 'scrape_duration_seconds{job="starling",instance="node-1:7070"}', values: 0.01x10}
    alert_rule_test:
      - eval_time: 2m
        alertname: StarlingClockWrong
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-3:7070"}
            exp_annotations:
              summary: The clock of node-3:7070 is wrong by 10m 0s
              description: >-
                Correct it (`timedatectl`). Unless most nodes outvote it, values expire at the wrong time, and an older write can win in
                buckets that use `lww`.
              runbook_url: docs/alerts.md#starlingclockwrong

  - name: A clock is two seconds ahead, which counts once the scrapes are fast, although another node hangs
    interval: 1m
    input_series:
      - {series: 'starling_clock_seconds{job="starling",instance="node-1:7070"}', values: 0+60x10}
      - {series: 'starling_clock_seconds{job="starling",instance="node-2:7070"}', values: 0+60x10}
      - {series: 'starling_clock_seconds{job="starling",instance="node-3:7070"}', values: 2+60x10}
      - {series: 'scrape_duration_seconds{job="starling",instance="node-3:7070"}', values: 2x4 0.01x5}
      - {series: 'scrape_duration_seconds{job="starling",instance="node-4:7070"}', values: 10x10}
    alert_rule_test:
      - {eval_time: 4m, alertname: StarlingClockWrong, exp_alerts: []}
      - eval_time: 7m
        alertname: StarlingClockWrong
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-3:7070"}
            exp_annotations:
              summary: The clock of node-3:7070 is wrong by 2s
              description: >-
                Correct it (`timedatectl`). Unless most nodes outvote it, values expire at the wrong time, and an older write can win in
                buckets that use `lww`.
              runbook_url: docs/alerts.md#starlingclockwrong

  - name: Of four tokens, one is old, one is its successor, one is new and one is short-lived
    interval: 1m
    input_series:
      - {series: 'starling_token_expiry_timestamp_seconds{job="starling",instance="node-1:7070",name="shop",id="a"}', values: 865800x40}
      - {series: 'starling_token_created_timestamp_seconds{job="starling",instance="node-1:7070",name="shop",id="a"}', values: -7000000x40}
      - {series: 'starling_token_expiry_timestamp_seconds{job="starling",instance="node-2:7070",name="shop",id="a"}', values: 865800x40}
      - {series: 'starling_token_created_timestamp_seconds{job="starling",instance="node-2:7070",name="shop",id="a"}', values: -7000000x40}
      - {series: 'starling_token_expiry_timestamp_seconds{job="starling",instance="node-1:7070",name="shop",id="b"}', values: 7776000x40}
      - {series: 'starling_token_created_timestamp_seconds{job="starling",instance="node-1:7070",name="shop",id="b"}', values: 0x40}
      - {series: 'starling_token_expiry_timestamp_seconds{job="starling",instance="node-1:7070",name="week",id="c"}', values: 604800x40}
      - {series: 'starling_token_created_timestamp_seconds{job="starling",instance="node-1:7070",name="week",id="c"}', values: 0x40}
      - {series: 'starling_token_expiry_timestamp_seconds{job="starling",instance="node-1:7070",name="ci",id="d"}', values: 2400x40}
      - {series: 'starling_token_created_timestamp_seconds{job="starling",instance="node-1:7070",name="ci",id="d"}', values: -80000x40}
    alert_rule_test:
      - eval_time: 30m
        alertname: StarlingTokenExpires
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, name: shop, id: a}
            exp_annotations:
              summary: The token shop expires in 10d 0h 0m 0s
              description: >-
                Create a second token with this name, and give it to the clients. Then run `starling token revoke a`.
              runbook_url: docs/alerts.md#starlingtokenexpires

  - name: One disk is slow, one is fast and one is idle
    interval: 30s
    input_series:
      - {series: 'starling_storage_syncs_total{job="starling",instance="node-1:7070"}', values: 0+60x20}
      - {series: 'starling_storage_sync_seconds_total{job="starling",instance="node-1:7070"}', values: 0+30x20}
      - {series: 'starling_storage_syncs_total{job="starling",instance="node-2:7070"}', values: 0+6000x20}
      - {series: 'starling_storage_sync_seconds_total{job="starling",instance="node-2:7070"}', values: 0+30x20}
      - {series: 'starling_storage_syncs_total{job="starling",instance="node-3:7070"}', values: 9x20}
      - {series: 'starling_storage_sync_seconds_total{job="starling",instance="node-3:7070"}', values: 9x20}
    alert_rule_test:
      - eval_time: 5m
        alertname: StarlingDiskSlow
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-1:7070"}
            exp_annotations:
              summary: "The disk of node-1:7070 is slow: 500ms a sync"
              description: See whether another program uses the disk, or whether it is throttled or failing.
              runbook_url: docs/alerts.md#starlingdiskslow

  - name: Siblings pile up in one bucket, and were resolved in another
    interval: 1m
    input_series:
      - {series: 'starling_bucket_most_siblings{job="starling",instance="node-1:7070",bucket="carts"}', values: 20+1x20}
      - {series: 'starling_bucket_most_siblings{job="starling",instance="node-2:7070",bucket="carts"}', values: 20x20}
      - {series: 'starling_bucket_most_siblings{job="starling",instance="node-1:7070",bucket="notes"}', values: 50x5 stale}
    alert_rule_test:
      - eval_time: 11m
        alertname: StarlingManySiblings
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, bucket: carts}
            exp_annotations:
              summary: A key in the bucket carts has 31 siblings
              description: "`starling top` lists the keys. Their clients have to merge siblings, and write with a context."
              runbook_url: docs/alerts.md#starlingmanysiblings

  - name: The disk of an audit log is full for a moment
    interval: 1m
    input_series:
      - {series: 'starling_audit_lines_total{job="starling",instance="node-1:7070",outcome="written"}', values: 0+600x30}
      - {series: 'starling_audit_lines_total{job="starling",instance="node-1:7070",outcome="lost"}', values: 0x5 40x25}
    alert_rule_test:
      - {eval_time: 5m, alertname: StarlingAuditLinesLost, exp_alerts: []}
      - eval_time: 7m
        alertname: StarlingAuditLinesLost
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-1:7070", outcome: lost}
            exp_annotations:
              summary: node-1:7070 loses lines of its audit log
              description: Check the disk of `audit.file`. Writes go on, and are not recorded.
              runbook_url: docs/alerts.md#starlingauditlineslost
      - {eval_time: 20m, alertname: StarlingAuditLinesLost, exp_alerts: []}

  - name: An exact bucket elects a leader, and later loses its majority
    interval: 1m
    input_series:
      - {series: 'starling_exact_groups{job="starling",instance="node-1:7070",state="no-leader"}', values: 0x2 1 0x6 1x10}
      - {series: 'starling_exact_groups{job="starling",instance="node-1:7070",state="settled"}', values: 1x2 0 1x6 0x10}
      - {series: 'starling_exact_elections_total{job="starling",instance="node-1:7070"}', values: 1x3 2x17}
    alert_rule_test:
      - {eval_time: 5m, alertname: StarlingExactBucketDown, exp_alerts: []}
      - {eval_time: 20m, alertname: StarlingLeadersChanging, exp_alerts: []}
      - eval_time: 14m
        alertname: StarlingExactBucketDown
        exp_alerts:
          - exp_labels: {severity: page, job: starling}
            exp_annotations:
              summary: An exact bucket has no leader, so its requests fail
              description: >-
                `starling cluster status` names the bucket, and the nodes to start. Accept no loss before you know
                that their disks are gone.
              runbook_url: docs/alerts.md#starlingexactbucketdown

  - name: A member of an exact bucket never finishes its copy, and leaders keep changing
    interval: 1m
    input_series:
      - {series: 'starling_exact_groups{job="starling",instance="node-1:7070",state="joining"}', values: 1x40}
      - {series: 'starling_exact_elections_total{job="starling",instance="node-1:7070"}', values: 0+2x40}
    alert_rule_test:
      - {eval_time: 25m, alertname: StarlingExactBucketUnsettled, exp_alerts: []}
      - eval_time: 35m
        alertname: StarlingExactBucketUnsettled
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-1:7070"}
            exp_annotations:
              summary: "Exact buckets whose members have been changing on node-1:7070 for half an hour: 1"
              description: Run `starling cluster status`, and start the nodes that are down. Stop no other node.
              runbook_url: docs/alerts.md#starlingexactbucketunsettled
      - eval_time: 35m
        alertname: StarlingLeadersChanging
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling}
            exp_annotations:
              summary: Exact buckets keep electing new leaders
              description: Look for a slow disk or a dead link in `starling cluster status`.
              runbook_url: docs/alerts.md#starlingleaderschanging

  - name: One node steps aside for a moment, and another one keeps relapsing
    interval: 1m
    input_series:
      - {series: 'starling_sick{job="starling",instance="node-1:7070",reason="disk-writes"}', values: 0 1 0x10}
      - {series: 'starling_sick{job="starling",instance="node-2:7070",reason="network"}', values: 0 1 1 0 1 1 0 1x5}
    alert_rule_test:
      - {eval_time: 4m, alertname: StarlingNodeSick, exp_alerts: []}
      - eval_time: 7m
        alertname: StarlingNodeSick
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, instance: "node-2:7070", reason: network}
            exp_annotations:
              summary: "node-2:7070 has stepped aside, because of its slow network"
              description: Run `starling cluster status`, and remove the cause on that machine.
              runbook_url: docs/alerts.md#starlingnodesick

  - name: Backups stop in one cluster, and another one has never had any
    interval: 4m
    input_series:
      - {series: 'starling_last_backup_timestamp_seconds{job="starling",cluster="shop",instance="node-1:7070"}', values: 3600x600}
      - {series: 'starling_last_backup_timestamp_seconds{job="starling",cluster="test",instance="test-1:7070"}', values: 0x600}
    alert_rule_test:
      - {eval_time: 37h, alertname: StarlingBackupOld, exp_alerts: []}
      - eval_time: 38h
        alertname: StarlingBackupOld
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, cluster: shop}
            exp_annotations:
              summary: The last complete backup ended 1d 13h 0m 0s ago
              description: Read the log of the job that runs `starling backup create`.
              runbook_url: docs/alerts.md#starlingbackupold

  - name: One bucket nears its quota
    interval: 1m
    input_series:
      - {series: 'starling_bucket_quota_ratio{job="starling",instance="node-1:7070",bucket="logs"}', values: 0.9x10}
      - {series: 'starling_bucket_quota_ratio{job="starling",instance="node-2:7070",bucket="logs"}', values: 0.9x10}
      - {series: 'starling_bucket_quota_ratio{job="starling",instance="node-1:7070",bucket="carts"}', values: 0.89x10}
    alert_rule_test:
      - {eval_time: 4m, alertname: StarlingQuotaNearlyUsed, exp_alerts: []}
      - eval_time: 6m
        alertname: StarlingQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, bucket: logs}
            exp_annotations:
              summary: The bucket logs uses 90% of its quota
              description: Delete keys, or raise `stored_bytes` with `starling bucket set`. Above the quota, writes fail.
              runbook_url: docs/alerts.md#starlingquotanearlyused

  - name: Refusals by limits are no failures, and hide none
    interval: 1m
    input_series:
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",outcome="ok"}', values: 0+90x40}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",outcome="rate-limited"}', values: 0+9000x40}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",outcome="quota-exceeded"}', values: 0+9000x40}
      - {series: 'starling_requests_total{job="starling",instance="node-1:7070",operation="put",outcome="timeout"}', values: 0x20 0+10x20}
    alert_rule_test:
      - {eval_time: 20m, alertname: StarlingRequestsFailing, exp_alerts: []}
      - {eval_time: 20m, alertname: StarlingOverloaded, exp_alerts: []}
      - eval_time: 35m
        alertname: StarlingRequestsFailing
        exp_alerts:
          - exp_labels: {severity: page, job: starling}
            exp_annotations:
              summary: 10% of the requests for keys fail
              description: >-
                `starling cluster status` says whether nodes are down or partitions have no quorum: start these
                nodes first.
              runbook_url: docs/alerts.md#starlingrequestsfailing

  - name: A bucket falls behind a site, but a copy or one node with old figures does not count
    interval: 1m
    input_series:
      - {series: 'starling_site_behind_seconds{job="starling",instance="node-1:7070",site="nyc",bucket="carts"}', values: 0+60x20}
      - {series: 'starling_site_behind_seconds{job="starling",instance="node-2:7070",site="nyc",bucket="carts"}', values: 0+60x20}
      - {series: 'starling_site_state{job="starling",instance="node-1:7070",site="nyc",bucket="carts",state="copying"}', values: 0x20}
      - {series: 'starling_site_behind_seconds{job="starling",instance="node-1:7070",site="nyc",bucket="logs"}', values: 0+60x20}
      - {series: 'starling_site_state{job="starling",instance="node-1:7070",site="nyc",bucket="logs",state="copying"}', values: 1x20}
      - {series: 'starling_site_behind_seconds{job="starling",instance="node-1:7070",site="nyc",bucket="users"}', values: 0+60x20}
      - {series: 'starling_site_behind_seconds{job="starling",instance="node-2:7070",site="nyc",bucket="users"}', values: 2x20}
    alert_rule_test:
      - {eval_time: 10m, alertname: StarlingSiteBehind, exp_alerts: []}
      - eval_time: 12m
        alertname: StarlingSiteBehind
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, site: nyc, bucket: carts}
            exp_annotations:
              summary: The bucket carts is 12m 0s behind the site nyc
              description: "`starling site status` shows whether the pull fails. Newer writes would be lost with that site."
              runbook_url: docs/alerts.md#starlingsitebehind

  - name: A pull is stuck for an hour in changing states
    interval: 1m
    input_series:
      - {series: 'starling_site_state{job="starling",instance="node-1:7070",site="nyc",bucket="carts",state="failing"}', values: 1x20 0x50}
      - {series: 'starling_site_state{job="starling",instance="node-1:7070",site="nyc",bucket="carts",state="waiting"}', values: 0x20 1x20 0x29}
      - {series: 'starling_site_state{job="starling",instance="node-1:7070",site="nyc",bucket="carts",state="differs"}', values: 0x41 1x29}
      - {series: 'starling_site_state{job="starling",instance="node-1:7070",site="nyc",bucket="logs",state="failing"}', values: 1x20 0x50}
      - {series: 'starling_site_state{job="starling",instance="node-1:7070",site="nyc",bucket="logs",state="copying"}', values: 0x20 1x50}
    alert_rule_test:
      - {eval_time: 59m, alertname: StarlingSiteStuck, exp_alerts: []}
      - eval_time: 61m
        alertname: StarlingSiteStuck
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, site: nyc, bucket: carts}
            exp_annotations:
              summary: The pull of the bucket carts from the site nyc is stuck
              description: "`starling site status` shows the state and the error. Meanwhile deleted keys are not purged."
              runbook_url: docs/alerts.md#starlingsitestuck

  - name: A site does not pull, but a short outage or one node with old figures does not count
    interval: 1m
    input_series:
      - {series: 'starling_site_reverse_behind_seconds{job="starling",instance="node-1:7070",site="nyc",bucket="carts"}', values: 0+60x20}
      - {series: 'starling_site_reverse_behind_seconds{job="starling",instance="node-2:7070",site="nyc",bucket="carts"}', values: 0+60x20}
      - {series: 'starling_site_reverse_behind_seconds{job="starling",instance="node-1:7070",site="nyc",bucket="logs"}', values: 0+60x8 2x11}
      - {series: 'starling_site_reverse_behind_seconds{job="starling",instance="node-1:7070",site="nyc",bucket="users"}', values: 0+60x20}
      - {series: 'starling_site_reverse_behind_seconds{job="starling",instance="node-2:7070",site="nyc",bucket="users"}', values: 2x20}
    alert_rule_test:
      - {eval_time: 10m, alertname: StarlingSiteNotPulling, exp_alerts: []}
      - eval_time: 12m
        alertname: StarlingSiteNotPulling
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, site: nyc, bucket: carts}
            exp_annotations:
              summary: The site nyc lacks the last 12m 0s of writes to the bucket carts
              description: "`starling site status` shows that site's pull under REVERSE. These writes would be lost with this site."
              runbook_url: docs/alerts.md#starlingsitenotpulling

  - name: A site's clock is ahead or behind, but a short jump or one node with old figures does not count
    interval: 1m
    input_series:
      - {series: 'starling_site_clock_ahead_seconds{job="starling",instance="node-1:7070",site="nyc",bucket="carts"}', values: 90x10}
      - {series: 'starling_site_clock_ahead_seconds{job="starling",instance="node-1:7070",site="nyc",bucket="logs"}', values: 0x10}
      - {series: 'starling_site_clock_ahead_seconds{job="starling",instance="node-1:7070",site="sin",bucket="carts"}', values: -30x10}
      - {series: 'starling_site_clock_ahead_seconds{job="starling",instance="node-1:7070",site="sin",bucket="logs"}', values: -30x10}
      - {series: 'starling_site_clock_ahead_seconds{job="starling",instance="node-1:7070",site="rom",bucket="carts"}', values: 3600x2 1x7}
      - {series: 'starling_site_clock_ahead_seconds{job="starling",instance="node-1:7070",site="ams",bucket="carts"}', values: 90x10}
      - {series: 'starling_site_clock_ahead_seconds{job="starling",instance="node-2:7070",site="ams",bucket="carts"}', values: 0x10}
    alert_rule_test:
      - {eval_time: 4m, alertname: StarlingSiteClockWrong, exp_alerts: []}
      - eval_time: 6m
        alertname: StarlingSiteClockWrong
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling, site: nyc}
            exp_annotations:
              summary: The clocks of this site and the site nyc differ by 1m 30s
              description: >-
                Check at both sites that the time is synchronised (`timedatectl`). Until then, values expire at the wrong
                time, and an older write can win in buckets that use `lww`.
              runbook_url: docs/alerts.md#starlingsiteclockwrong
          - exp_labels: {severity: ticket, job: starling, site: sin}
            exp_annotations:
              summary: The clocks of this site and the site sin differ by 30s
              description: >-
                Check at both sites that the time is synchronised (`timedatectl`). Until then, values expire at the wrong
                time, and an older write can win in buckets that use `lww`.
              runbook_url: docs/alerts.md#starlingsiteclockwrong

  - name: A history falls behind, but a short first copy or a recorder that waits does not count
    interval: 1m
    input_series:
      - {series: 'up{job="starling-history",instance="a:7069"}', values: 1x20}
      - {series: 'up{job="starling-history",instance="waits:7069"}', values: 1x20}
      - {series: 'starling_history_buckets{job="starling-history",instance="a:7069"}', values: 3x20}
      - {series: 'starling_history_buckets{job="starling-history",instance="waits:7069"}', values: 3x20}
      - {series: 'starling_history_behind_seconds{job="starling-history",instance="a:7069",bucket="carts"}', values: 0+60x20}
      - {series: 'starling_history_behind_seconds{job="starling-history",instance="a:7069",bucket="logs"}', values: 0+60x9 2x10}
      - {series: 'starling_history_behind_seconds{job="starling-history",instance="a:7069",bucket="users"}', values: 12x20}
    alert_rule_test:
      - {eval_time: 9m, alertname: StarlingHistoryBehind, exp_alerts: []}
      - {eval_time: 12m, alertname: StarlingHistoryStopped, exp_alerts: []}
      - eval_time: 12m
        alertname: StarlingHistoryBehind
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling-history, instance: "a:7069", bucket: carts}
            exp_annotations:
              summary: The history of the bucket carts is 12m 0s behind
              description: Read the log of the recorder a:7069. Newer writes can't be restored or undone.
              runbook_url: docs/alerts.md#starlinghistorybehind

  - name: Recorders are down, follow no bucket or restart, and no alert of the nodes fires
    interval: 1m
    input_series:
      - {series: 'up{job="starling",instance="node-1:7070"}', values: 1x120}
      - {series: 'starling_repair_debt_seconds{job="starling",instance="node-1:7070"}', values: 45x120}
      - {series: 'up{job="starling-history",instance="down:7069"}', values: 1 0x119}
      - {series: 'starling_history_buckets{job="starling-history",instance="down:7069"}', values: 2 stale}
      - {series: 'up{job="starling-history",instance="idle:7069"}', values: 1x120}
      - {series: 'starling_history_buckets{job="starling-history",instance="idle:7069"}', values: 0x120}
      - {series: 'up{job="starling-history",instance="restarts:7069"}', values: 1x4 0 0 1x113}
      - {series: 'starling_history_buckets{job="starling-history",instance="restarts:7069"}', values: 2x4 stale _ 0 2x112}
    promql_expr_test:
      - {expr: 'ALERTS{alertname!="StarlingHistoryStopped"}', eval_time: 2h, exp_samples: []}
    alert_rule_test:
      - {eval_time: 4m, alertname: StarlingHistoryStopped, exp_alerts: []}
      - eval_time: 7m
        alertname: StarlingHistoryStopped
        exp_alerts:
          - exp_labels: {severity: ticket, job: starling-history, instance: "down:7069"}
            exp_annotations:
              summary: The recorder down:7069 does not respond
              description: Read its log with `journalctl -u starling-history`.
              runbook_url: docs/alerts.md#starlinghistorystopped
          - exp_labels: {severity: ticket, job: starling-history, instance: "idle:7069"}
            exp_annotations:
              summary: The recorder idle:7069 follows no bucket
              description: Read its log with `journalctl -u starling-history`.
              runbook_url: docs/alerts.md#starlinghistorystopped
