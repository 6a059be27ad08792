# Alerts for Prometheus; docs/reference/metrics.md has the metrics. In prometheus.yml:
#   rule_files: [/usr/share/lunar/prometheus/lunar-alerts.yaml]
# The scrape job is called lunar:
#   scrape_configs: [{job_name: lunar, static_configs: [{targets: ["node1:9469", "node2:9469"]}]}]
groups:
  - name: lunar
    rules:
      # Exists while nodes are down, and all of them are in planned maintenance.
      - record: lunar:only_maintenance
        expr: >-
          count by (job) (lunar_cluster_node_up{state=~"Down|Silent"})
          unless on (job) (
            lunar_cluster_node_up{state=~"Down|Silent"} unless on (job, member) lunar_cluster_node_maintenance == 1)
      - alert: LunarNodeNotScraped
        expr: >-
          up{job="lunar"} == 0 unless on (instance) (
            label_replace(last_over_time(lunar_build_info[14d]), "member", "$1", "node", "(.*)")
            and on (member) lunar_cluster_node_maintenance == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} exports no metrics'
          action: 'See systemctl status lunard there, and lunarctl node list on another node.'
      - alert: LunarNodeDown
        expr: >-
          max by (member) (lunar_cluster_node_up) == 0
          unless on (member) (lunar_cluster_node_maintenance == 1 or lunar_cluster_node_up{state=~"Draining|Drained"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.member }} is down: no other node sees it up'
          action: 'Its volumes have other coordinators; lunarctl log tells why. Start it, or lunarctl node evict.'
      - alert: LunarVotersLost
        expr: >-
          min by (job) (lunar_cluster_voters_living - floor(lunar_cluster_voters / 2) - 1) <= 0
          and max by (job) (lunar_cluster_voters) > 2
          unless on (job) lunar:only_maintenance
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Quorum at risk: the cluster stops if one more voter fails'
          action: 'Start the nodes that are down; lunarctl cluster status shows them.'
      - alert: LunarDatabaseDown
        expr: lunar_cluster_database_up == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'The cluster database does not answer {{ $labels.instance }}'
          action: 'I/O goes on and changes do not. Start the other nodes: most of the voters have to be there.'
      - alert: LunarDatabaseFull
        expr: lunar_cluster_database_full == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'The cluster database is full'
          action: 'Make room in /var/lib/lunar on the voters; lunarctl cluster status says what is full.'
      - alert: LunarVolumeUnavailable
        expr: lunar_volume_state{state="Unavailable"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.volume }} is unavailable on {{ $labels.instance }}'
          action: 'lunarctl volume show {{ $labels.volume }} tells why.'
      # Every node but the coordinator redirects the I/O of a mirrored volume. LunarProblem reports its copies.
      - alert: LunarVolumeRedirected
        expr: lunar_volume_state{state="Redirected"} == 1 unless on (job, volume) lunar_mirror_current_copies
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'All I/O of {{ $labels.instance }} to {{ $labels.volume }} goes through the coordinator'
          action: 'lunarctl volume show {{ $labels.volume }} has the reason; look at the path to the LUN.'
      - alert: LunarVolumeWithoutCoordinator
        expr: sum by (volume) (lunar_volume_coordinator) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No node coordinates {{ $labels.volume }}: allocation and metadata wait'
          action: 'lunarctl volume show {{ $labels.volume }}; a node with a path to the LUN has to be up.'
      - alert: LunarVolumeMoves
        expr: max by (volume) (lunar_volume_epoch) - min by (volume) (lunar_volume_epoch offset 1h) > 6
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.volume }} had {{ $value }} coordinators within an hour'
          action: 'lunarctl log --volume {{ $labels.volume }} tells why each one ended.'
      - alert: LunarVolumeFull
        expr: min by (volume) (lunar_volume_free_bytes / (lunar_volume_size_bytes > 0)) < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.volume }} has {{ $value | humanizePercentage }} left'
          action: 'Delete snapshots or images, or grow the LUN: thin images may need the space at any time.'
      - alert: LunarVolumeFullSoon
        expr: min by (volume) (predict_linear(lunar_volume_free_bytes[6h], 86400) and lunar_volume_size_bytes > 0) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.volume }} will be full within a day, as it grew in the last 6 hours'
          action: 'Delete snapshots or images, or grow the LUN.'
      - alert: LunarLUNsUnavailable
        expr: lunar_iscsi_luns_unavailable > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} LUNs cannot be used through {{ $labels.instance }}'
          action: 'lunarctl target list has the reasons; lunar_lun_available == 0 names them.'
      - alert: LunarFencingFailed
        expr: increase(lunar_fencings_total{outcome="failed"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} could not prove that a node is fenced'
          action: 'Its volumes wait for the proof. Switch that machine off, and see lunarctl log.'
      - alert: LunarNodeFenced
        expr: increase(lunar_fencings_total{outcome="proven"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} fenced a node'
          action: 'lunarctl log tells which, and why.'
      - alert: LunarNetworkDegraded
        expr: >-
          sum by (instance, network) (
            lunar_network_state{state="Down"}
            or (lunar_network_state{state="Partitioned"} unless on (job) lunar:only_maintenance)) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Network {{ $labels.network }} does not reach all nodes, as {{ $labels.instance }} sees it'
          action: 'lunarctl network list and lunarctl trace heartbeat show where; the next failure may cut a node off.'
      - alert: LunarHeartbeatsForged
        expr: increase(lunar_heartbeats_refused_total{reason=~"forged|foreign"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} gets heartbeats that are {{ $labels.reason }}'
          action: 'Another cluster or a stranger sends to UDP port 3343 on this network.'
      - alert: LunarMachineStalls
        expr: increase(lunar_heartbeat_late_ticks_total[10m]) > 3
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} stalled {{ $value | humanize }} times in ten minutes'
          action: 'It is short of CPU or paused by its hypervisor, and may be fenced for it.'
      - alert: LunarHeartbeatsWithoutKernel
        expr: lunar_heartbeat_kernel == 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: '{{ $labels.instance }} uses socket timestamps for heartbeats: a stalled lunard looks like a lost node'
          action: 'lunarctl network list has the reason; lunard wants CAP_BPF and CAP_NET_ADMIN.'
      - alert: LunarLoginsRefused
        expr: rate(lunar_iscsi_login_failures_total[10m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses logins of initiators'
          action: 'journalctl -u lunard names them: a wrong CHAP secret, or an initiator that is not allowed.'
      - alert: LunarConnectionsRefused
        expr: increase(lunar_iscsi_connections_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has reached its connection limit'
          action: 'Raise iscsi.max_connections, or look who connects: lunarctl session list.'
      - alert: LunarIOWaits
        expr: lunar_volume_ios_waiting > 256
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} I/Os on {{ $labels.volume }} wait for a change of its file system on {{ $labels.instance }}'
          action: 'lunarctl volume show and lunarctl log tell what is slow: the coordinator, or its path.'
      - alert: LunarBackupForgotten
        expr: lunar_backup_age_seconds > 43200
        labels: {severity: warning}
        annotations:
          summary: 'A backup of {{ $labels.volume }} has been running for {{ $value | humanizeDuration }}'
          action: 'Its snapshot takes space until the end: lunarctl backup end {{ $labels.volume }}.'
      - alert: LunarReplicaStale
        expr: max by (replica) (lunar_replica_role{role="stale"}) == 1
        labels: {severity: critical}
        annotations:
          summary: 'A site of replica {{ $labels.replica }} is stale: what hosts write there is not replicated'
          action: 'lunarctl replica show {{ $labels.replica }} tells how to go on.'
      - alert: LunarReplicaFailing
        expr: max by (replica) (lunar_replica_failing unless ignoring (role) lunar_replica_role{role="stale"} == 1) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Replica {{ $labels.replica }} is making no progress'
          action: 'lunarctl replica show {{ $labels.replica }} tells why.'
      # The bound of lunarctl status, but also in a pause.
      - alert: LunarReplicaBehind
        expr: max by (replica) (lunar_replica_behind_seconds > 2 * lunar_replica_interval_seconds + 300)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'An unplanned failover of {{ $labels.replica }} would lose {{ $value | humanizeDuration }}'
          action: 'See lunarctl replica show {{ $labels.replica }}: it is paused, or its link is down or too slow.'
      - alert: LunarConsoleGuessed
        expr: increase(lunar_web_sign_in_failures_total[10m]) > 20
        labels: {severity: warning}
        annotations:
          summary: 'Repeated failed sign-ins at the console of {{ $labels.instance }}'
          action: 'journalctl -u lunard has the addresses.'
      # Every warning and critical problem of lunarctl status, once for the cluster and with its own severity. Most kinds
      # that have a rule above are left out. docs/reference/problems.md lists all kinds.
      - alert: LunarProblem
        expr: >-
          max by (job, kind, severity, key, subject) (
            lunar_problem{severity=~"warning|critical", kind!~"node-down|cluster-database|volume-low.*|lun-unavailable",
              kind!~"network-(down|mtu|no-ipv6)|replica-(stale|failing|behind)"}
            unless (lunar_problem{kind=~"volume-(alarm|cause|unavailable.*)"} and on (job, subject)
              label_replace(lunar_volume_state{state="Unavailable"} == 1, "subject", "$1", "volume", "(.*)"))
            unless (lunar_problem{kind="volume-cause"} and on (job, subject)
              label_replace(
                lunar_volume_state{state="Redirected"} == 1 unless on (job, volume) lunar_mirror_current_copies,
                "subject", "$1", "volume", "(.*)")))
        for: 1m
        annotations:
          summary: '{{ $labels.subject }} has the problem {{ $labels.kind }}'
          action: 'lunarctl status has the details and the next step.'
