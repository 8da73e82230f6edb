{{- /*
Until the first administrator exists, the nodes admit only the certificate of `root`. The last step adds that user and so enables authentication;
from then on the same certificate logs in as that user. Every step can be repeated, and works during a restore.
*/ -}}
{{- define "holdfast.authSpec" -}}
{{- $password := .Values.auth.rootPasswordSecret -}}
{{- $timeout := "--timeout=60s" -}}
{{- $nodes := include "holdfast.directEndpoints" . -}}
# A failed Job would never run again, and the cluster would stay closed.
backoffLimit: 2147483647
template:
  metadata:
    labels:
      {{- include "holdfast.podLabels" (list . "-job" dict) | nindent 6 }}
    # Every upgrade runs the Job again, because a cluster that has lost its volumes has no users.
    annotations:
      {{- $run := dict "holdfast/cluster-id" .Values.clusterId "holdfast/revision" (toString .Release.Revision) }}
      {{- merge $run .Values.jobAnnotations | toYaml | nindent 6 }}
  spec:
    restartPolicy: OnFailure
    {{- include "holdfast.podDefaults" . | nindent 4 }}
    {{- include "holdfast.scheduling" .Values | nindent 4 }}
    initContainers:
      {{- include "holdfast.waitForQuorum" . | nindent 6 }}
      {{- if .Values.backup.enabled }}
      {{- include "holdfast.command" (list . "backup-role" "role" "grant" "backup" "backup,tail" $timeout $nodes) | nindent 6 }}
      {{- include "holdfast.command" (list . "backup-watch" "role" "grant" "backup" "watch" "--all" $timeout $nodes) | nindent 6 }}
      {{- include "holdfast.command" (list . "backup-lock" "role" "grant" "backup" "read,write" "--locks" "--prefix=holdfast/backup/" $timeout $nodes) | nindent 6 }}
      {{- include "holdfast.command" (list . "backup-user" "user" "add" "backup" "--role=backup" "--no-password" "--if-absent" $timeout $nodes) | nindent 6 }}
      {{- end }}
    containers:
      {{- $credential := empty $password | ternary "--no-password" "--new-password-file=/etc/holdfast/root/password" }}
      {{- include "holdfast.command" (list . "root" "user" "add" "root" "--role=admin" $credential "--if-absent" $timeout $nodes) | nindent 6 }}
          {{- if $password }}
          - {name: password, mountPath: /etc/holdfast/root, readOnly: true}
          {{- end }}
    volumes:
      {{- include "holdfast.clientVolume" (list . "root") | nindent 6 }}
      {{- with $password }}
      - name: password
        secret: {secretName: {{ . }}, defaultMode: 0440}
      {{- end }}
{{- end -}}

{{- if include "holdfast.hasAuth" . }}
{{ include "holdfast.job" (list . "auth" dict (include "holdfast.authSpec" .)) }}
---
# Records that the cluster has authentication, for `auth.enabled: auto`. Like the volumes, it outlives the release.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" (dict "root" . "suffix" "-auth" "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
data: {enabled: "true"}
{{- end }}
