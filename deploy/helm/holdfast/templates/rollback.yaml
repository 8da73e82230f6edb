{{- /*
A rollback renders nothing, so it bypasses the chart's checks, but it runs the hooks of its target revision. That revision's Job looks
for its own key in the current revision's ConfigMap. The image has no shell, so the comparison is the expansion of a variable: the
argument is either `--version`, or the unexpanded name, which is a usage error.
*/ -}}
{{- define "holdfast.rollbackKey" -}}
{{- $restore := .Values.restore.enabled | ternary .Values.restore dict -}}
{{ list .Values.replicas .Values.clusterId $restore | toJson | sha256sum | trunc 16 }}
{{- end -}}

{{- define "holdfast.rollbackSpec" -}}
backoffLimit: 0
ttlSecondsAfterFinished: 3600
template:
  metadata:
    labels:
      {{- include "holdfast.podLabels" (list . "-job" dict) | nindent 6 }}
    {{- with .Values.jobAnnotations }}
    annotations:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    restartPolicy: Never
    {{- include "holdfast.podDefaults" . | nindent 4 }}
    {{- include "holdfast.scheduling" .Values | nindent 4 }}
    containers:
      - name: check
        {{- include "holdfast.containerDefaults" . | nindent 8 }}
        args: ["$(ROLLBACK_MUST_NOT_CHANGE_REPLICAS_CLUSTERID_OR_RESTORE)"]
        env:
          - name: ROLLBACK_MUST_NOT_CHANGE_REPLICAS_CLUSTERID_OR_RESTORE
            valueFrom:
              configMapKeyRef: {name: {{ include "holdfast.fullname" . }}-rollback, key: {{ include "holdfast.rollbackKey" . | quote }}, optional: true}
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 256Mi}
{{- end -}}

{{- if include "holdfast.isLive" . }}
{{- $hook := dict "helm.sh/hook" "pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" (dict "root" . "suffix" "-rollback") | nindent 2 }}
data: { {{- include "holdfast.rollbackKey" . | quote }}: --version}
---
{{ include "holdfast.job" (list . "rollback" $hook (include "holdfast.rollbackSpec" .)) }}
{{- end }}
