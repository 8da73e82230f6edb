{{- define "holdfast.restoreSpec" -}}
{{- $restore := .Values.restore -}}
# A restore that fails needs the operator's attention.
backoffLimit: 0
template:
  metadata:
    labels:
      {{- include "holdfast.podLabels" (list . "-job" .Values.backup.podLabels) | nindent 6 }}
    {{- with .Values.backup.podAnnotations }}
    annotations:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    restartPolicy: Never
    {{- include "holdfast.backupPod" (list . "root") | nindent 4 }}
    {{- with .Values.backup.affinity }}
    affinity:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    initContainers:
      # No backup agent runs during a restore, so this log shows what the archive can restore.
      - name: list
        {{- include "holdfast.backupContainer" . | nindent 8 }}
        args: [backup, list, {{ .Values.backup.url | quote }}]
      {{- include "holdfast.waitForQuorum" . | nindent 6 }}
    containers:
      - name: restore
        {{- include "holdfast.backupContainer" . | nindent 8 }}
        args:
          - backup
          - restore
          - {{ .Values.backup.url | quote }}
          - --timeout=60s
          - {{ include "holdfast.directEndpoints" . | quote }}
          {{- with $restore.at }}
          - {{ printf "--at=%s" . | quote }}
          {{- end }}
          {{- with $restore.revision }}
          - --revision={{ int64 . }}
          {{- end }}
          {{- with $restore.cluster }}
          - --cluster={{ . }}
          {{- end }}
          {{- range $restore.extraArgs }}
          - {{ quote . }}
          {{- end }}
{{- end -}}

{{- if .Values.restore.enabled }}
{{ include "holdfast.job" (list . "restore" dict (include "holdfast.restoreSpec" .)) }}
{{- end }}
