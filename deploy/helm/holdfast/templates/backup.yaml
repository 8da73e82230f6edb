{{- $backup := .Values.backup -}}
{{- $selector := include "holdfast.selector" (list . "-backup") -}}
{{- $metadata := dict "root" . "suffix" "-backup" "labels" (dict "app.kubernetes.io/component" "backup") -}}
{{- if and (or $backup.enabled .Values.restore.enabled) (not $backup.serviceAccount.existingName) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "holdfast.metadata" (merge (dict "annotations" $backup.serviceAccount.annotations) $metadata) | nindent 2 }}
{{- end }}
{{- if $backup.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" $metadata | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{ $selector }}
  ports:
    - {name: metrics, port: 7490, targetPort: metrics}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "holdfast.metadata" $metadata | nindent 2 }}
spec:
  # One backup agent holds a lock in the cluster, and the others wait as spares. None runs during a restore.
  replicas: {{ .Values.restore.enabled | ternary 0 $backup.replicas }}
  {{- if and $backup.existingClaim (eq (int $backup.replicas) 1) }}
  # The old pod stops first, because a new one on another host cannot attach a ReadWriteOnce claim before that.
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
  {{- end }}
  selector:
    matchLabels:
      {{ $selector }}
  template:
    metadata:
      labels:
        {{- include "holdfast.podLabels" (list . "-backup" $backup.podLabels) | nindent 8 }}
      {{- with merge dict $backup.podAnnotations (include "holdfast.scrapeAnnotations" (list . 7490) | fromYaml) }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # A backup agent uploads its spool before it exits.
      terminationGracePeriodSeconds: 30
      {{- include "holdfast.backupPod" (list . "backup") | nindent 6 }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml $selector)) }}
      {{- $rule := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $apart)) }}
      affinity:
        {{- $backup.affinity | default (dict "podAntiAffinity" $rule) | toYaml | nindent 8 }}
      containers:
        - name: follower
          {{- include "holdfast.backupContainer" . | nindent 10 }}
          args:
            - backup
            - follow
            - {{ $backup.url | quote }}
            - --every={{ $backup.every }}
            - --base-every={{ $backup.baseEvery }}
            - --keep={{ $backup.keep }}
            - --spool-dir=/var/spool/holdfast
            - --spool-bytes-max={{ $backup.spool.size | trimSuffix "B" }}B
            - "--http=[::]:7490"
            {{- range $backup.exclude }}
            - {{ printf "--exclude=%s" . | quote }}
            {{- end }}
            {{- range $backup.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 7490}
          # Both probes only ask whether the process runs. A restart during an outage of the store would discard the spool, and an
          # unready backup agent would stall rollouts; alerts report a stale backup instead.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 2
{{- if and .Values.podDisruptionBudget.enabled (gt (int $backup.replicas) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "holdfast.metadata" $metadata | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{ $selector }}
{{- end }}
{{- end }}
