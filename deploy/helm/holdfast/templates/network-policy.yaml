{{- define "holdfast.allowedPeers" -}}
{{- $name := include "holdfast.fullname" (first .) -}}
from:
  - podSelector:
      matchExpressions:
        - {key: app.kubernetes.io/name, operator: In, values: [{{ $name }}, {{ $name }}-backup, {{ $name }}-job]}
  {{- toYaml (last .) | nindent 2 }}
{{- end -}}

{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "holdfast.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "holdfast.selector" (list . "") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # A rule without `from` admits all pods.
    - ports:
        {{- range $name, $_ := include "holdfast.clientPorts" . | fromYaml }}
        - port: {{ $name }}
        {{- end }}
      {{- with .Values.networkPolicy.clientsFrom }}
      {{- include "holdfast.allowedPeers" (list $ .) | nindent 6 }}
      {{- end }}
    # Metrics contain no key, lock or user names, and with TLS no names of logs. The kubelet's probes are always allowed.
    - ports:
        - port: metrics
      {{- with .Values.networkPolicy.metricsFrom }}
      {{- include "holdfast.allowedPeers" (list $ .) | nindent 6 }}
      {{- end }}
    - ports:
        - port: peers
      from:
        - podSelector:
            matchLabels:
              {{- include "holdfast.selector" (list . "") | nindent 14 }}
{{- if and .Values.backup.enabled .Values.networkPolicy.metricsFrom }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "holdfast.metadata" (dict "root" . "suffix" "-backup") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "holdfast.selector" (list . "-backup") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: metrics
      from:
        {{- toYaml .Values.networkPolicy.metricsFrom | nindent 8 }}
{{- end }}
{{- end }}
