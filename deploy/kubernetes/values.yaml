# The values with which holdfast.yaml is rendered from the chart. To regenerate it:
#
#     HOLDFAST_REWRITE_GOLDEN=1 scripts/check-deploy chart
#
# They keep the secret, the access and the memory settings of 0.1.6's manifest, so that the new one can be applied over it.
tls:
  mode: secret
auth:
  enabled: false
resources:
  requests: {memory: 1Gi}
