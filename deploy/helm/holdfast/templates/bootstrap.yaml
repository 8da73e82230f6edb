{{- /*
Once the cluster exists, a hook creates a ConfigMap that gives the nodes --join, so that they never bootstrap again. The kubelet reads it
at every start of a container. It is a hook, so neither a rollback nor `helm uninstall` removes it. It has no cluster ID, which only a pod
could learn, and so it stays valid after `member force-new-cluster`.
`kubectl apply` would create it before the bootstrap, so `helm template` omits it.
*/ -}}
{{- define "holdfast.bootstrapSpec" -}}
{{- $name := include "holdfast.fullname" . -}}
backoffLimit: 6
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
      {{- /* The metrics port needs no login, and a bootstrap needs every node, so one node is enough. */}}
      {{- include "holdfast.command" (list . "wait" "status" "--node-ready" (printf "%s-1.%s-nodes:7430" $name $name) "--timeout=10m") | nindent 6 }}
    volumes:
      {{- include "holdfast.clientVolume" (list . "root") | nindent 6 }}
{{- end -}}

{{- if include "holdfast.isLive" . }}
{{- $name := include "holdfast.fullname" . }}
{{- $metadata := dict "root" . "suffix" "-bootstrapped" }}
{{- $isRecorded := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-bootstrapped" $name) }}
{{- $transient := dict "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- if and $isRecorded .Release.IsInstall (not (include "holdfast.lastClaim" .)) }}
{{- $isRecorded = false }}
---
# An installation without claims starts a new cluster, so this hook deletes the record of an uninstalled release.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" (set $metadata "annotations" (merge (dict "helm.sh/hook" "pre-install") $transient)) | nindent 2 }}
{{- end }}
{{- if not (or $isRecorded .Values.restore.enabled) }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" }}
{{- if not (dig "status" "readyReplicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- $hook = dict "helm.sh/hook" "post-install,post-upgrade" }}
---
{{ include "holdfast.job" (list . "bootstrap" (merge (dict "helm.sh/hook-weight" "-1") $hook $transient) (include "holdfast.bootstrapSpec" .)) }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" (set $metadata "annotations" $hook) | nindent 2 }}
data: {HOLDFAST_JOIN: "true"}
{{- end }}
{{- end }}
