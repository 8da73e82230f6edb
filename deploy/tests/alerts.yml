# Test cases for `promtool test rules`; run them with `scripts/check-deploy alerts`.
#
# Every rule needs a time at which it fires and one at which it does not. The cases query the ALERTS series, so they do not depend
# on the wording of annotations. Samples are one minute apart, and the clock starts at 0.
rule_files: [../prometheus/alerts.yml]
evaluation_interval: 30s

tests:
  - name: a node is down for a minute
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast",instance="a"}', values: 1 0x5}
      - {series: 'up{job="holdfast",instance="b"}', values: 1x6}
      - {series: 'up{job="other",instance="c"}', values: 0x6}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastNodeDown",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastNodeDown",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: all scrapes fail
    interval: 1m
    input_series:
      - {series: 'holdfast_raft_has_leader{job="holdfast",instance="a"}', values: 1 1 stale}
      - {series: 'holdfast_raft_has_leader{job="holdfast",instance="b"}', values: 1 1 1 stale}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClusterUnavailable",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClusterUnavailable",alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClusterUnavailable",alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{job="holdfast",severity="critical"}', value: 1}]

  - name: all nodes are opening their logs, then one has a leader
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast",instance="a"}', values: 1x5}
      - {series: 'holdfast_raft_has_leader{job="holdfast",instance="a"}', values: _ _ _ 1 1}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClusterUnavailable",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{job="holdfast",severity="critical"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClusterUnavailable",alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: one node gets the issuer's new key a little late, and another never
    interval: 1m
    input_series:
      - {series: 'holdfast_jwt_unknown_key_total{job="holdfast",instance="a"}', values: 0+20x10}
      - {series: 'holdfast_jwt_unknown_key_total{job="holdfast",instance="b"}', values: 0 20x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastJwtKeyUnknown",alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastJwtKeyUnknown",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: the file with the JWT keys stays invalid
    interval: 1m
    input_series:
      - {series: 'holdfast_jwt_keys_reload_failed{job="holdfast",instance="a"}', values: 0 1x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastJwtKeysReloadFailed",alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastJwtKeysReloadFailed",alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: a one-year certificate enters its last 7 days
    interval: 1m
    input_series:
      - {series: 'holdfast_certificate_end_time_seconds{job="holdfast",instance="a"}', values: 605100x10}
      - {series: 'holdfast_certificate_renewal_time_seconds{job="holdfast",instance="a"}', values: -604500x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateEnds",alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateEnds",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: a 50-minute certificate enters the last fifth of its lifetime
    interval: 1m
    input_series:
      - {series: 'holdfast_certificate_end_time_seconds{job="holdfast",instance="a"}', values: 3000x55}
      - {series: 'holdfast_certificate_renewal_time_seconds{job="holdfast",instance="a"}', values: 2400x55}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateEnds",alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateEnds",alertstate="firing"})
        eval_time: 39m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateEnds",alertstate="firing"})
        eval_time: 41m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateEnds",alertstate="firing"})
        eval_time: 55m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: a 50-minute certificate is renewed on time
    interval: 1m
    input_series:
      - {series: 'holdfast_certificate_end_time_seconds{job="holdfast",instance="a"}', values: 3000x29 4800x30}
      - {series: 'holdfast_certificate_renewal_time_seconds{job="holdfast",instance="a"}', values: 2400x29 4200x30}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateEnds",alertstate="firing"})
        eval_time: 29m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateEnds",alertstate="firing"})
        eval_time: 55m
        exp_samples: []

  - name: a CA becomes due, and is rotated
    interval: 1m
    input_series:
      - {series: 'holdfast_ca_end_time_seconds{job="holdfast",instance="a"}', values: 7776090x2 99000000}
      - {series: 'holdfast_ca_renewal_time_seconds{job="holdfast",instance="a"}', values: 90x2 91224000}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCaEnds",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCaEnds",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCaEnds",alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: a node's certificate is revoked and replaced
    interval: 1m
    input_series:
      - {series: 'holdfast_certificate_revoked{job="holdfast",instance="a"}', values: 0 1 0}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateRevoked",alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateRevoked",alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="critical"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCertificateRevoked",alertstate="firing"})
        eval_time: 2m
        exp_samples: []

  - name: a revocation list becomes outdated and is renewed
    interval: 1m
    input_series:
      - {series: 'holdfast_crl_next_update_time_seconds{job="holdfast",instance="a"}', values: 90x2 9000}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationListOutdated",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationListOutdated",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationListOutdated",alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: a revocation list is half-written once, and later stays malformed
    interval: 1m
    input_series:
      - {series: 'holdfast_crl_reload_failed{job="holdfast",instance="a"}', values: 1 0 1x3}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationListReloadFailed",alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationListReloadFailed",alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationListReloadFailed",alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: one node gets a revocation late, and another cluster has other revocations
    interval: 1m
    input_series:
      - {series: 'holdfast_crl_revoked_checksum{job="holdfast",instance="a"}', values: 4294967295x12}
      - {series: 'holdfast_crl_revoked_checksum{job="holdfast",instance="b"}', values: 0x10 4294967295x1}
      - {series: 'holdfast_crl_revoked_checksum{job="other",instance="c"}', values: 7x12}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationsDiffer",alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationsDiffer",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="holdfast",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationsDiffer",alertstate="firing"})
        eval_time: 11m
        exp_samples: []

  - name: a node cannot save its revocations
    interval: 1m
    input_series:
      - {series: 'holdfast_crl_save_failed{job="holdfast",instance="a"}', values: 1x2}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationsNotSaved",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRevocationsNotSaved",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: the last node loses its leader
    interval: 1m
    input_series:
      - {series: 'holdfast_raft_has_leader{job="holdfast",instance="a"}', values: 0x5}
      - {series: 'holdfast_raft_has_leader{job="holdfast",instance="b"}', values: 1 1 1 0 0 0}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastNoLeader",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastNoLeader",alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{job="holdfast",severity="critical"}', value: 1}]

  - name: a node is unready for two minutes, as during an unfinished restore
    interval: 1m
    input_series:
      - {series: 'holdfast_ready{job="holdfast",instance="a"}', values: 1 0x5}
      - {series: 'holdfast_ready{job="holdfast",instance="b"}', values: 1 0 1x4}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastNotReady",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastNotReady",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: the leader changes every minute
    interval: 1m
    input_series:
      - {series: 'holdfast_raft_leader_changes_total{job="holdfast",instance="a"}', values: 0x15 1+1x10}
      - {series: 'holdfast_raft_leader_changes_total{job="holdfast",instance="b"}', values: 0x15 1x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastLeaderChangesOften",alertstate="firing"})
        eval_time: 16m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastLeaderChangesOften",alertstate="firing"})
        eval_time: 22m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: a link is down for two minutes
    interval: 1m
    input_series:
      - {series: 'holdfast_raft_peer_connected{job="holdfast",instance="a",peer="2"}', values: 1 0x5}
      - {series: 'holdfast_raft_peer_connected{job="holdfast",instance="a",peer="3"}', values: 1x6}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastPeerDisconnected",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastPeerDisconnected",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{instance="a",job="holdfast",peer="2",severity="warning"}', value: 1}]

  - name: one follower falls behind while another catches up
    interval: 1m
    input_series:
      - {series: 'holdfast_raft_peer_lag_entries{job="holdfast",instance="a",peer="2"}', values: 20000+1000x10}
      - {series: 'holdfast_raft_peer_lag_entries{job="holdfast",instance="a",peer="3"}', values: 90000-1000x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastLagGrows",alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastLagGrows",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{instance="a",job="holdfast",peer="2",severity="warning"}', value: 1}]

  - name: less than a tenth of the space is free
    interval: 1m
    input_series:
      - {series: 'holdfast_disk_free_bytes{job="holdfast",instance="a"}', values: 9x10}
      - {series: 'holdfast_disk_used_bytes{job="holdfast",instance="a"}', values: 91x10}
      - {series: 'holdfast_disk_free_bytes{job="holdfast",instance="b"}', values: 11x10}
      - {series: 'holdfast_disk_used_bytes{job="holdfast",instance="b"}', values: 89x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastDiskNearlyFull",alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastDiskNearlyFull",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: the history is cut short once
    interval: 1m
    input_series:
      - {series: 'holdfast_history_cuts_total{job="holdfast",instance="a"}', values: 0 0 1x20}
      - {series: 'holdfast_history_cuts_total{job="holdfast",instance="b"}', values: 5x22}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastHistoryCutShort",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastHistoryCutShort",alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: all nodes report one overtaken reader
    interval: 1m
    input_series:
      - {series: 'holdfast_history_overtaken_readers{job="holdfast",instance="a"}', values: 0 0 1x5}
      - {series: 'holdfast_history_overtaken_readers{job="holdfast",instance="b"}', values: 0 0 1x5}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastReaderOvertaken",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastReaderOvertaken",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="holdfast",severity="warning"}', value: 1}]

  # Regression: the alert read the series of each log, which a node omits beyond its limit.
  - name: all nodes report one overtaken consumer
    interval: 1m
    input_series:
      - {series: 'holdfast_overtaken_consumers{job="holdfast",instance="a"}', values: 0 0 1x5}
      - {series: 'holdfast_overtaken_consumers{job="holdfast",instance="b"}', values: 0 0 1x5}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastConsumerOvertaken",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastConsumerOvertaken",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="holdfast",severity="warning"}', value: 1}]

  - name: a consumer approaches the retention limit and then catches up
    interval: 1m
    input_series:
      - {series: 'holdfast_lagging_consumers{job="holdfast",instance="a"}', values: 0 0 1 1 0}
      - {series: 'holdfast_lagging_consumers{job="holdfast",instance="b"}', values: 0 0 1 1 0}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastConsumerLagging",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="holdfast",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastConsumerLagging",alertstate="firing"})
        eval_time: 4m
        exp_samples: []

  - name: a transaction is open for more than 15 minutes, and ends while a follower is cut off
    interval: 1m
    input_series:
      - {series: 'holdfast_raft_role{job="holdfast",instance="a",role="leader"}', values: 1x20}
      - {series: 'holdfast_raft_role{job="holdfast",instance="b",role="follower"}', values: 1x20}
      - {series: 'holdfast_transaction_age_seconds{job="holdfast",instance="a",transaction="@transaction/shop"}', values: 0+60x17 stale}
      - {series: 'holdfast_transaction_age_seconds{job="holdfast",instance="b",transaction="@transaction/shop"}', values: 0+60x20}
      - {series: 'holdfast_transaction_age_seconds{job="holdfast",instance="a",transaction="@transaction/busy"}', values: 1x20}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastTransactionHoldsBackReaders",alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastTransactionHoldsBackReaders",alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{job="holdfast",transaction="@transaction/shop",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastTransactionHoldsBackReaders",alertstate="firing"})
        eval_time: 19m
        exp_samples: []

  - name: one clock is wrong for five minutes
    interval: 1m
    input_series:
      - {series: 'holdfast_condition{job="holdfast",instance="a",condition="clock_skew"}', values: 0 1x7}
      - {series: 'holdfast_condition{job="holdfast",instance="b",condition="recovering"}', values: 1x8}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClockSkew",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClockSkew",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="holdfast",instance="a",condition="clock_skew",severity="warning"}', value: 1}]

  - name: the cluster time is ahead for five minutes
    interval: 1m
    input_series:
      - {series: 'holdfast_condition{job="holdfast",instance="a",condition="cluster_time_ahead"}', values: 0 1x7}
      - {series: 'holdfast_condition{job="holdfast",instance="b",condition="recovering"}', values: 1x8}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClusterTimeSkew",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClusterTimeSkew",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="holdfast",instance="a",condition="cluster_time_ahead",severity="warning"}', value: 1}]

  # Each condition that refuses writes sets this metric; the tests of `status` check that on real nodes.
  - name: writes are refused for a minute
    interval: 1m
    input_series:
      - {series: 'holdfast_writes_refused{job="holdfast",instance="a"}', values: 0 1x5}
      - {series: 'holdfast_writes_refused{job="holdfast",instance="b"}', values: 0x6}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastWritesRefused",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastWritesRefused",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="critical"}', value: 1}]

  - name: the p99 of one disk is above 100 ms
    interval: 1m
    input_series:
      - {series: 'holdfast_durable_write_duration_seconds_bucket{job="holdfast",instance="a",le="0.05"}', values: 0+50x20}
      - {series: 'holdfast_durable_write_duration_seconds_bucket{job="holdfast",instance="a",le="0.25"}', values: 0+100x20}
      - {series: 'holdfast_durable_write_duration_seconds_bucket{job="holdfast",instance="a",le="+Inf"}', values: 0+100x20}
      - {series: 'holdfast_durable_write_duration_seconds_bucket{job="holdfast",instance="b",le="0.05"}', values: 0+100x20}
      - {series: 'holdfast_durable_write_duration_seconds_bucket{job="holdfast",instance="b",le="0.25"}', values: 0+100x20}
      - {series: 'holdfast_durable_write_duration_seconds_bucket{job="holdfast",instance="b",le="+Inf"}', values: 0+100x20}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastSlowDurableWrites",alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastSlowDurableWrites",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: the p99 of writes is above 500 ms
    interval: 1m
    input_series:
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="write",le="0.25"}', values: 0+50x20}
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="write",le="1"}', values: 0+100x20}
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="write",le="+Inf"}', values: 0+100x20}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastSlowWrites",alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastSlowWrites",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{job="holdfast",severity="warning"}', value: 1}]

  - name: only lock requests are slow
    interval: 1m
    input_series:
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="write",le="0.25"}', values: 0+100x20}
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="write",le="1"}', values: 0+100x20}
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="write",le="+Inf"}', values: 0+100x20}
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="lock",le="0.25"}', values: 0+50x20}
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="lock",le="1"}', values: 0+100x20}
      - {series: 'holdfast_request_duration_seconds_bucket{job="holdfast",instance="a",class="lock",le="+Inf"}', values: 0+100x20}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastSlowWrites",alertstate="firing"})
        eval_time: 15m
        exp_samples: []

  - name: the scrubber finds corruption
    interval: 1m
    input_series:
      - {series: 'holdfast_scrub_damaged_total{job="holdfast",instance="a"}', values: 0 0 0 1x70}
      - {series: 'holdfast_wal_damaged_entries{job="holdfast",instance="a"}', values: 0x73}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastDamageFound",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastDamageFound",alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="critical"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastDamageFound",alertstate="firing"})
        eval_time: 70m
        exp_samples: []

  - name: a corrupt entry is not repaired yet
    interval: 1m
    input_series:
      - {series: 'holdfast_scrub_damaged_total{job="holdfast",instance="a"}', values: 0x5}
      - {series: 'holdfast_wal_damaged_entries{job="holdfast",instance="a"}', values: 0 0 2 0}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastDamageFound",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastDamageFound",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="critical"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastDamageFound",alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: a node reloads its state
    interval: 1m
    input_series:
      - {series: 'holdfast_state_renewals_total{job="holdfast",instance="a"}', values: 0 0 0 1x5}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastStateRenewed",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastStateRenewed",alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: checkpoints keep failing
    interval: 1m
    input_series:
      - {series: 'holdfast_checkpoints_total{job="holdfast",instance="a",result="failed"}', values: 0+1x10}
      - {series: 'holdfast_checkpoints_total{job="holdfast",instance="a",result="ok"}', values: 0+5x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCheckpointsFail",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastCheckpointsFail",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{instance="a",job="holdfast",result="failed",severity="warning"}', value: 1}]

  - name: more than 90% of the connections are in use
    interval: 1m
    input_series:
      - {series: 'holdfast_connections{job="holdfast",instance="a"}', values: 91x10}
      - {series: 'holdfast_connections_max{job="holdfast",instance="a"}', values: 100x10}
      - {series: 'holdfast_connections{job="holdfast",instance="b"}', values: 89x10}
      - {series: 'holdfast_connections_max{job="holdfast",instance="b"}', values: 100x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastConnectionsNearlyAllTaken",alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastConnectionsNearlyAllTaken",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: clients hold more than 80% of their memory budget
    interval: 1m
    input_series:
      - {series: 'holdfast_client_bytes{job="holdfast",instance="a"}', values: 81x10}
      - {series: 'holdfast_client_bytes_max{job="holdfast",instance="a"}', values: 100x10}
      - {series: 'holdfast_client_bytes{job="holdfast",instance="b"}', values: 79x10}
      - {series: 'holdfast_client_bytes_max{job="holdfast",instance="b"}', values: 100x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClientsTakeNoAnswers",alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastClientsTakeNoAnswers",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: an overloaded node refuses 20 requests/s
    interval: 1m
    input_series:
      - {series: 'holdfast_requests_total{job="holdfast",instance="a",kind="put",result="too_many_requests"}', values: 0+1200x20}
      - {series: 'holdfast_requests_total{job="holdfast",instance="b",kind="put",result="ok"}', values: 0+9000x20}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRequestsTurnedAway",alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastRequestsTurnedAway",alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: a follower waits for data, is active, and then only a spare remains
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast-backup",instance="a"}', values: 1x30}
      - {series: 'holdfast_backup_waiting{job="holdfast-backup",instance="a"}', values: 1x9 0x20}
      - {series: 'holdfast_backup_active{job="holdfast-backup",instance="a"}', values: 0x9 1x9 0x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupNotRunning",alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupNotRunning",alertstate="firing"})
        eval_time: 18m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupNotRunning",alertstate="firing"})
        eval_time: 24m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupNotRunning",alertstate="firing"})
        eval_time: 26m
        exp_samples: [{labels: '{job="holdfast-backup",severity="critical"}', value: 1}]

  - name: a cluster without followers
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast",instance="a"}', values: 1x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupNotRunning",alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: the store is down
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_restorable_age_seconds{job="holdfast-backup",instance="a"}', values: 5+60x10}
      - {series: 'holdfast_backup_every_seconds{job="holdfast-backup",instance="a"}', values: 10x10}
      - {series: 'holdfast_backup_spool_bytes{job="holdfast-backup",instance="a"}', values: 0+100x10}
      - {series: 'holdfast_backup_spool_bytes_max{job="holdfast-backup",instance="a"}', values: 1000x10}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupBehind",alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupBehind",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{instance="a",job="holdfast-backup",severity="critical"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupSpoolFilling",alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupSpoolFilling",alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{instance="a",job="holdfast-backup",severity="warning"}', value: 1}]

  - name: history is lost in a running follower, and at the start of another
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_history_losses_total{job="holdfast-backup",instance="a"}', values: 0x69 1x80}
      - {series: 'holdfast_backup_history_losses_total{job="holdfast-backup",instance="b"}', values: _x70 1x80}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupGap",alertstate="firing"})
        eval_time: 69m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupGap",alertstate="firing"})
        eval_time: 71m
        exp_samples: [{labels: '{instance="a",job="holdfast-backup",severity="warning"}', value: 1}, {labels: '{instance="b",job="holdfast-backup",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupGap",alertstate="firing"})
        eval_time: 140m
        exp_samples: []

  - name: messages of a log are lost in a running follower, and at the start of another
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_log_losses_total{job="holdfast-backup",instance="a"}', values: 0x69 1x80}
      - {series: 'holdfast_backup_log_losses_total{job="holdfast-backup",instance="b"}', values: _x70 1x80}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupLogGap",alertstate="firing"})
        eval_time: 69m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupLogGap",alertstate="firing"})
        eval_time: 71m
        exp_samples: [{labels: '{instance="a",job="holdfast-backup",severity="warning"}', value: 1}, {labels: '{instance="b",job="holdfast-backup",severity="warning"}', value: 1}]

  - name: objects are lost in a running follower, and at the start of another
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_object_losses_total{job="holdfast-backup",instance="a"}', values: 0x69 1x80}
      - {series: 'holdfast_backup_object_losses_total{job="holdfast-backup",instance="b"}', values: _x70 1x80}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupObjectsLost",alertstate="firing"})
        eval_time: 69m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupObjectsLost",alertstate="firing"})
        eval_time: 71m
        exp_samples: [{labels: '{instance="a",job="holdfast-backup",severity="critical"}', value: 1}, {labels: '{instance="b",job="holdfast-backup",severity="critical"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupObjectsLost",alertstate="firing"})
        eval_time: 140m
        exp_samples: []

  - name: a verification fails in a running follower, and at the start of another
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_verification_failures_total{job="holdfast-backup",instance="a"}', values: 0x69 1x80}
      - {series: 'holdfast_backup_verification_failures_total{job="holdfast-backup",instance="b"}', values: _x70 1x80}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupVerificationFailed",alertstate="firing"})
        eval_time: 69m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupVerificationFailed",alertstate="firing"})
        eval_time: 71m
        exp_samples: [{labels: '{instance="a",job="holdfast-backup",severity="critical"}', value: 1}, {labels: '{instance="b",job="holdfast-backup",severity="critical"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupVerificationFailed",alertstate="firing"})
        eval_time: 140m
        exp_samples: []

  - name: bases stop succeeding
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_base_age_seconds{job="holdfast-backup",instance="a"}', values: 0+60x150}
      - {series: 'holdfast_backup_verification_age_seconds{job="holdfast-backup",instance="a"}', values: 0+60x150}
      - {series: 'holdfast_backup_base_every_seconds{job="holdfast-backup",instance="a"}', values: 3600x150}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupBaseOld",alertstate="firing"})
        eval_time: 105m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupBaseOld",alertstate="firing"})
        eval_time: 112m
        exp_samples: [{labels: '{instance="a",job="holdfast-backup",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupNotVerified",alertstate="firing"})
        eval_time: 135m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastBackupNotVerified",alertstate="firing"})
        eval_time: 142m
        exp_samples: [{labels: '{instance="a",job="holdfast-backup",severity="warning"}', value: 1}]

  - name: an empty node waits for different reasons, and is then replaced
    interval: 1m
    input_series:
      - {series: 'holdfast_member_waiting{job="holdfast",instance="a",peer="3",reason="one"}', values: 1x9 stale}
      - {series: 'holdfast_member_waiting{job="holdfast",instance="a",peer="3",reason="other"}', values: _x10 1x9 stale}
      - {series: 'holdfast_member_replacements_total{job="holdfast",instance="a"}', values: 0x19 1x5}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastNodeNotAdmitted",alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastNodeNotAdmitted",alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{job="holdfast",peer="3",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastMemberReplaced",alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastMemberReplaced",alertstate="firing"})
        eval_time: 21m
        exp_samples: [{labels: '{instance="a",job="holdfast",severity="warning"}', value: 1}]

  - name: one quota fills with bytes and rejects writes, and another has room
    interval: 1m
    input_series:
      - {series: 'holdfast_quota_keys{job="holdfast",instance="a",quota="1"}', values: 10x20}
      - {series: 'holdfast_quota_keys_max{job="holdfast",instance="a",quota="1"}', values: 100x20}
      - {series: 'holdfast_quota_bytes{job="holdfast",instance="a",quota="1"}', values: 10 95x19}
      - {series: 'holdfast_quota_bytes_max{job="holdfast",instance="a",quota="1"}', values: 100x20}
      - {series: 'holdfast_quota_keys{job="holdfast",instance="a",quota="2"}', values: 50x20}
      - {series: 'holdfast_quota_keys_max{job="holdfast",instance="a",quota="2"}', values: 100x20}
      - {series: 'holdfast_quota_rejections_total{job="holdfast",instance="a",quota="1"}', values: 0x7 3x12}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastQuotaNearlyFull",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastQuotaNearlyFull",alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{job="holdfast",quota="1",severity="warning"}', value: 1}]
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastQuotaExceeded",alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="HoldfastQuotaExceeded",alertstate="firing"})
        eval_time: 9m
        exp_samples: [{labels: '{job="holdfast",quota="1",severity="warning"}', value: 1}]
