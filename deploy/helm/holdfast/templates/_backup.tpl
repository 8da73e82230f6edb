{{/* The fields that the pods of the backup agent and of the restore Job share. Takes the root context and the cluster user. */}}
{{- define "holdfast.backupPod" -}}
{{- $root := first . -}}
{{- $backup := $root.Values.backup -}}
serviceAccountName: {{ $backup.serviceAccount.existingName | default (printf "%s-backup" (include "holdfast.fullname" $root)) }}
{{ include "holdfast.podDefaults" $root }}
{{- include "holdfast.scheduling" $backup }}
volumes:
  {{- include "holdfast.clientVolume" . | nindent 2 }}
  - name: spool
    {{- toYaml ($backup.spool.volume | default (dict "emptyDir" dict)) | nindent 4 }}
  {{- with $backup.keySecret }}
  - name: key
    secret: {secretName: {{ . }}, defaultMode: 0440}
  {{- end }}
  {{- with $backup.store.caSecret }}
  - name: store-ca
    secret: {secretName: {{ . }}, items: [{key: ca.crt, path: ca.crt}]}
  {{- end }}
  {{- with $backup.existingClaim }}
  - name: backups
    persistentVolumeClaim: {claimName: {{ . }}}
  {{- end }}
  {{- with $backup.extraVolumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{/* The fields of a container that opens the backup store. Any `holdfast backup` command works in it with just the URL. */}}
{{- define "holdfast.backupContainer" -}}
{{- $backup := .Values.backup -}}
{{ include "holdfast.containerDefaults" . }}
{{- with $backup.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ . }}}
{{- end }}
env:
  {{- include "holdfast.clientEnv" . | nindent 2 }}
  - {name: TMPDIR, value: /var/spool/holdfast}
  {{- if $backup.keySecret }}
  - {name: HOLDFAST_BACKUP_KEY_FILE, value: /etc/holdfast/backup/key}
  {{- else if $backup.plaintext }}
  - {name: HOLDFAST_BACKUP_PLAINTEXT, value: "true"}
  {{- end }}
  {{- with $backup.store.endpoint }}
  - {name: HOLDFAST_STORE_ENDPOINT, value: {{ quote . }}}
  {{- end }}
  {{- with $backup.store.region }}
  - {name: HOLDFAST_STORE_REGION, value: {{ quote . }}}
  {{- end }}
  {{- if $backup.store.allowHttp }}
  - {name: HOLDFAST_STORE_ALLOW_HTTP, value: "true"}
  {{- end }}
  {{- if $backup.store.caSecret }}
  - {name: HOLDFAST_STORE_CA_FILE, value: /etc/holdfast/store/ca.crt}
  {{- end }}
  {{- if $backup.store.instanceCredentials }}
  - {name: HOLDFAST_INSTANCE_CREDENTIALS, value: "true"}
  {{- end }}
  {{- with $backup.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
resources:
  {{- toYaml $backup.resources | nindent 2 }}
volumeMounts:
  {{- include "holdfast.clientMount" . | nindent 2 }}
  - {name: spool, mountPath: /var/spool/holdfast}
  {{- if $backup.keySecret }}
  - {name: key, mountPath: /etc/holdfast/backup, readOnly: true}
  {{- end }}
  {{- if $backup.store.caSecret }}
  - {name: store-ca, mountPath: /etc/holdfast/store, readOnly: true}
  {{- end }}
  {{- if $backup.existingClaim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
  {{- with $backup.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}
