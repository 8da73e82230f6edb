{{/*
A container that runs one `holdfast` command against the cluster. Takes the root context, a name, and the arguments.
The mounts come last, so that the caller can append one.
*/}}
{{- define "holdfast.command" -}}
{{- $root := first . -}}
- name: {{ index . 1 }}
  {{- include "holdfast.containerDefaults" $root | nindent 2 }}
  args: {{ slice . 2 | toJson }}
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 256Mi}
  env:
    {{- include "holdfast.clientEnv" $root | nindent 4 }}
  volumeMounts:
    {{- include "holdfast.clientMount" $root | nindent 4 }}
{{- end -}}

{{/*
A Job. Takes the root context, a name, the Job's annotations and its spec.
The spec of a Job is immutable, so its hash is part of the name: a change replaces the Job. A Job that needs the cluster cannot be
a hook: `helm install --wait` would run it only after the backup agent is ready, and the agent needs the user that a Job creates.
*/}}
{{- define "holdfast.job" -}}
{{- $spec := last . -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- $suffix := printf "-%s-%s" (index . 1) (sha256sum $spec | trunc 8) }}
  {{- include "holdfast.metadata" (dict "root" (first .) "suffix" $suffix "annotations" (index . 2) "labels" (dict "app.kubernetes.io/component" (index . 1))) | nindent 2 }}
spec:
  {{- $spec | nindent 2 }}
{{- end -}}

{{/*
The flag with which a Job reaches the nodes by their own names. During a restore no pod is ready, so the Service for clients has no
endpoints. Three names are enough, and keep the Job's spec unchanged when the cluster grows.
*/}}
{{- define "holdfast.directEndpoints" -}}
{{- $name := include "holdfast.fullname" . -}}
--endpoints=
{{- range $id := untilStep 1 (int (add1 (min 3 .Values.replicas))) 1 -}}
{{ if gt $id 1 }},{{ end }}{{ $name }}-{{ $id }}.{{ $name }}-nodes:7400
{{- end -}}
{{- end -}}

{{/* An init container that waits until the cluster commits writes, even if it holds an unfinished restore. */}}
{{- define "holdfast.waitForQuorum" -}}
{{ include "holdfast.command" (list . "wait" "status" "--ready" "--allow-restoring" "--timeout" "10m" (include "holdfast.directEndpoints" .)) }}
{{- end -}}
