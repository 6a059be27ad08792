# promtool test rules lunar-alerts.test.yaml
rule_files: [lunar-alerts.yaml]
evaluation_interval: 30s
tests:
  - name: a node dies and its volume moves
    interval: 30s
    input_series:
      - series: 'lunar_cluster_node_up{instance="n1", job="lunar", member="n3", state="Up"}'
        values: '1x4 stale'
      - series: 'lunar_cluster_node_up{instance="n1", job="lunar", member="n3", state="Down"}'
        values: '_x4 0x20'
      - series: 'lunar_cluster_node_up{instance="n1", job="lunar", member="n1", state="Up"}'
        values: '1x24'
      - series: 'up{instance="n3", job="lunar"}'
        values: '1x4 0x20'
      - series: 'lunar_fencings_total{instance="n1", job="lunar", outcome="proven"}'
        values: '0x4 1x20'
      - series: 'lunar_fencings_total{instance="n1", job="lunar", outcome="failed"}'
        values: '0x24'
      - series: 'lunar_volume_coordinator{instance="n1", job="lunar", volume="Volume1"}'
        values: '0x5 1x20'
      - series: 'lunar_volume_coordinator{instance="n3", job="lunar", volume="Volume1"}'
        values: '1x4 stale'
      - series: 'lunar_cluster_voters{instance="n1", job="lunar"}'
        values: '3x24'
      - series: 'lunar_cluster_voters_living{instance="n1", job="lunar"}'
        values: '3x4 2x20'
    alert_rule_test:
      - eval_time: 1m
        alertname: LunarNodeDown
      - eval_time: 6m
        alertname: LunarNodeDown
        exp_alerts:
          - exp_labels: {severity: critical, member: n3}
            exp_annotations:
              summary: 'Node n3 is down: no other node sees it up'
              action: 'Its volumes have other coordinators; lunarctl log tells why. Start it, or lunarctl node evict.'
      - eval_time: 6m
        alertname: LunarVolumeWithoutCoordinator
      - eval_time: 6m
        alertname: LunarFencingFailed
      - eval_time: 6m
        alertname: LunarVotersLost
        exp_alerts:
          - exp_labels: {severity: critical, job: lunar}
            exp_annotations:
              summary: 'Quorum at risk: the cluster stops if one more voter fails'
              action: 'Start the nodes that are down; lunarctl cluster status shows them.'
      - eval_time: 6m
        alertname: LunarNodeNotScraped
        exp_alerts:
          - exp_labels: {severity: warning, instance: n3, job: lunar}
            exp_annotations:
              summary: 'n3 exports no metrics'
              action: 'See systemctl status lunard there, and lunarctl node list on another node.'
  - name: planned maintenance raises no alert until its time has run out
    interval: 1m
    input_series:
      - series: 'lunar_build_info{instance="n3:9469", job="lunar", node="n3"}'
        values: '1x5 stale'
      - series: 'up{instance="n3:9469", job="lunar"}'
        values: '1x5 0x40'
      - series: 'lunar_cluster_node_up{instance="n1", job="lunar", member="n3", state="Drained"}'
        values: '0x5 stale'
      - series: 'lunar_cluster_node_up{instance="n1", job="lunar", member="n3", state="Down"}'
        values: '_x6 0x40'
      - series: 'lunar_cluster_node_maintenance{instance="n1", job="lunar", member="n3"}'
        values: '1x30 0x15'
      - series: 'lunar_cluster_voters{instance="n1", job="lunar"}'
        values: '3x46'
      - series: 'lunar_cluster_voters_living{instance="n1", job="lunar"}'
        values: '3x5 2x40'
      - series: 'lunar_network_state{instance="n1", job="lunar", network="Network1", state="Partitioned"}'
        values: '0x5 1x40'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 4m
      - expr: ALERTS
        eval_time: 25m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="LunarNodeDown"}', value: 1}
          - {labels: '{alertname="LunarNodeNotScraped"}', value: 1}
          - {labels: '{alertname="LunarVotersLost"}', value: 1}
          - {labels: '{alertname="LunarNetworkDegraded"}', value: 1}
  - name: a volume fills, and one whose size is not known does not
    interval: 1m
    input_series:
      - series: 'lunar_volume_free_bytes{instance="n1", job="lunar", volume="Volume1"}'
        values: '50-1x48'
      - series: 'lunar_volume_size_bytes{instance="n1", job="lunar", volume="Volume1"}'
        values: '100x48'
      - series: 'lunar_volume_free_bytes{instance="n1", job="lunar", volume="Gone"}'
        values: '0x48'
      - series: 'lunar_volume_size_bytes{instance="n1", job="lunar", volume="Gone"}'
        values: '0x48'
    alert_rule_test:
      - eval_time: 30m
        alertname: LunarVolumeFull
      - eval_time: 48m
        alertname: LunarVolumeFull
        exp_alerts:
          - exp_labels: {severity: warning, volume: Volume1}
            exp_annotations:
              summary: 'Volume1 has 2% left'
              action: 'Delete snapshots or images, or grow the LUN: thin images may need the space at any time.'
  - name: a network is cut for a moment, and for good
    interval: 30s
    input_series:
      - series: 'lunar_network_state{instance="n1", job="lunar", network="Storage", state="Partitioned"}'
        values: '0x2 1 0x2 1x10'
      - series: 'lunar_network_state{instance="n1", job="lunar", network="Storage", state="Down"}'
        values: '0x15'
      - series: 'lunar_network_state{instance="n1", job="lunar", network="Storage", state="Up"}'
        values: '1x2 0 1x2 0x10'
    alert_rule_test:
      - eval_time: 2m
        alertname: LunarNetworkDegraded
      - eval_time: 6m
        alertname: LunarNetworkDegraded
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, network: Storage}
            exp_annotations:
              summary: 'Network Storage does not reach all nodes, as n1 sees it'
              action: 'lunarctl network list and lunarctl trace heartbeat show where; the next failure may cut a node off.'
  - name: a replica fails for a moment, and for good
    interval: 1m
    input_series:
      - series: 'lunar_replica_failing{instance="n1", job="lunar", replica="vms"}'
        values: '0 1 0 1x10'
      - series: 'lunar_replica_role{instance="n1", job="lunar", replica="vms", role="primary"}'
        values: '1x13'
      - series: 'lunar_replica_role{instance="n1", job="lunar", replica="vms", role="stale"}'
        values: '0x13'
    alert_rule_test:
      - eval_time: 7m
        alertname: LunarReplicaFailing
      - eval_time: 10m
        alertname: LunarReplicaFailing
        exp_alerts:
          - exp_labels: {severity: warning, replica: vms}
            exp_annotations:
              summary: 'Replica vms is making no progress'
              action: 'lunarctl replica show vms tells why.'
      - eval_time: 10m
        alertname: LunarReplicaStale
  - name: a stale site has one alert
    interval: 1m
    input_series:
      - series: 'lunar_replica_failing{instance="n1", job="lunar", replica="vms"}'
        values: '0 1x10'
      - series: 'lunar_replica_role{instance="n1", job="lunar", replica="vms", role="stale"}'
        values: '0 1x10'
      - series: 'lunar_replica_role{instance="n2", job="lunar", replica="vms", role="stale"}'
        values: '0 1x10'
    alert_rule_test:
      - eval_time: 1m
        alertname: LunarReplicaStale
        exp_alerts:
          - exp_labels: {severity: critical, replica: vms}
            exp_annotations:
              summary: 'A site of replica vms is stale: what hosts write there is not replicated'
              action: 'lunarctl replica show vms tells how to go on.'
      - eval_time: 10m
        alertname: LunarReplicaFailing
  - name: each replica is behind by its own interval
    interval: 1m
    input_series:
      - series: 'lunar_replica_interval_seconds{instance="n1", job="lunar", replica="vms"}'
        values: '300x20'
      - series: 'lunar_replica_behind_seconds{instance="n1", job="lunar", replica="vms"}'
        values: '0+60x20'
      - series: 'lunar_replica_interval_seconds{instance="n1", job="lunar", replica="daily"}'
        values: '86400x20'
      - series: 'lunar_replica_behind_seconds{instance="n1", job="lunar", replica="daily"}'
        values: '90000+60x20'
      - series: 'lunar_replica_behind_seconds{instance="standby", job="lunar", replica="daily"}'
        values: '90000+60x20'
    alert_rule_test:
      - eval_time: 16m
        alertname: LunarReplicaBehind
      - eval_time: 17m
        alertname: LunarReplicaBehind
        exp_alerts:
          - exp_labels: {severity: warning, replica: vms}
            exp_annotations:
              summary: 'An unplanned failover of vms would lose 17m 0s'
              action: 'See lunarctl replica show vms: it is paused, or its link is down or too slow.'
  - name: problems alert once for the cluster, unless they are brief, notices, or covered by another rule
    interval: 30s
    input_series:
      - series: 'lunar_problem{instance="n1", job="lunar", kind="san-paths", severity="warning", key="node/n2/san-paths", subject="n2"}'
        values: '1x10 stale'
      - series: 'lunar_problem{instance="n2", job="lunar", kind="san-paths", severity="warning", key="node/n2/san-paths", subject="n2"}'
        values: '1x10 stale'
      - series: 'lunar_problem{instance="n1", job="lunar", kind="authority-expired", severity="critical", key="authority/cluster", subject="cluster"}'
        values: '1x10 stale'
      - series: 'lunar_problem{instance="n1", job="lunar", kind="host-paths", severity="warning", key="host/h/paths", subject="h"}'
        values: '_x5 1 1 stale'
      - series: 'lunar_problem{instance="n1", job="lunar", kind="san-paths-drained", severity="notice", key="node/n3/san-paths", subject="n3"}'
        values: '1x20'
      - series: 'lunar_problem{instance="n1", job="lunar", kind="node-down", severity="critical", key="node/n4/down", subject="n4"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: LunarProblem
        exp_alerts:
          - exp_labels: {job: lunar, kind: san-paths, severity: warning, key: node/n2/san-paths, subject: n2}
            exp_annotations:
              summary: 'n2 has the problem san-paths'
              action: 'lunarctl status has the details and the next step.'
          - exp_labels: {job: lunar, kind: authority-expired, severity: critical, key: authority/cluster, subject: cluster}
            exp_annotations:
              summary: 'cluster has the problem authority-expired'
              action: 'lunarctl status has the details and the next step.'
      - eval_time: 7m
        alertname: LunarProblem
  - name: a paused array is a problem, and an unavailable or redirected volume has its own rule
    interval: 30s
    input_series:
      - series: 'lunar_problem{job="lunar", kind="volume-unavailable-cause", severity="critical", key="a", subject="Paused"}'
        values: '1x10'
      - series: 'lunar_problem{job="lunar", kind="volume-unavailable", severity="critical", key="b", subject="Gone"}'
        values: '1x10'
      - series: 'lunar_problem{job="lunar", kind="volume-cause", severity="warning", key="c", subject="Slow"}'
        values: '1x10'
      - series: 'lunar_volume_state{job="lunar", volume="Gone", state="Unavailable"}'
        values: '1x10'
      - series: 'lunar_volume_state{job="lunar", volume="Slow", state="Redirected"}'
        values: '1x10'
    promql_expr_test:
      - expr: count by (subject) (ALERTS{alertname="LunarProblem"})
        eval_time: 3m
        exp_samples: [{labels: '{subject="Paused"}', value: 1}]
  - name: redirection is normal for a mirror, and hides none of its problems
    interval: 30s
    input_series:
      - series: 'lunar_volume_state{job="lunar", volume="Mirrored", state="Redirected"}'
        values: '1x30'
      - series: 'lunar_mirror_current_copies{job="lunar", volume="Mirrored"}'
        values: '2x30'
      - series: 'lunar_problem{job="lunar", kind="volume-cause", severity="warning", key="a", subject="Mirrored"}'
        values: '1x30'
      - series: 'lunar_volume_state{job="lunar", volume="Shared", state="Redirected"}'
        values: '1x30'
    promql_expr_test:
      - expr: count by (volume) (ALERTS{alertname="LunarVolumeRedirected"})
        eval_time: 12m
        exp_samples: [{labels: '{volume="Shared"}', value: 1}]
      - expr: count by (subject) (ALERTS{alertname="LunarProblem"})
        eval_time: 12m
        exp_samples: [{labels: '{subject="Mirrored"}', value: 1}]
