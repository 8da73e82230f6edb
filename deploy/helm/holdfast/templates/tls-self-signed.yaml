{{- /*
A Job issues the certificates, so rendering creates no key and gives the same result each time. It runs before every installation and
upgrade. It keeps the CA, and reissues a certificate only if its names, its lifetime or the CA have changed, or if two thirds of its
lifetime have passed. Its permissions are deleted once it has succeeded.
*/ -}}
{{- define "holdfast.certificatePlan" -}}
{{- $name := include "holdfast.fullname" . -}}
ca: {{ $name }}-ca
nodes: {{ $name }}-tls
days: {{ int .Values.tls.selfSigned.days }}
metadata:
  {{- /* Argo CD would prune a secret that has the label app.kubernetes.io/instance. */}}
  labels: {{ omit (include "holdfast.podLabels" (list . "" dict) | fromYaml) "app.kubernetes.io/instance" | toJson }}
  annotations: {{ .Values.commonAnnotations | default dict | toJson }}
certificates:
  {{- range $suffix, $names := include "holdfast.certificates" . | fromYaml }}
  {{ $name }}{{ $suffix }}: {{ toJson $names }}
  {{- end }}
{{- end -}}

{{- define "holdfast.certificateSpec" -}}
backoffLimit: 6
# Without Helm's hooks, the next `kubectl apply` then runs the Job again.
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
    serviceAccountName: {{ include "holdfast.fullname" . }}-certs
    {{- include "holdfast.podDefaults" . | nindent 4 }}
    {{- include "holdfast.scheduling" .Values | nindent 4 }}
    containers:
      - name: issue
        {{- include "holdfast.containerDefaults" . | nindent 8 }}
        args:
          - cert
          - kubernetes
          - --account=/api
          - --namespace={{ .Release.Namespace }}
          - {{ include "holdfast.certificatePlan" . | fromYaml | toJson | printf "--plan=%s" | quote }}
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 256Mi}
        volumeMounts:
          - {name: api, mountPath: /api, readOnly: true}
    volumes:
      - name: api
        projected:
          sources:
            - serviceAccountToken: {path: token}
            - configMap: {name: kube-root-ca.crt}
{{- end -}}

{{- if eq .Values.tls.mode "selfSigned" }}
{{- $name := printf "%s-certs" (include "holdfast.fullname" .) }}
{{- $plan := include "holdfast.certificatePlan" . | fromYaml }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $metadata := dict "root" . "suffix" "-certs" "annotations" (merge (dict "helm.sh/hook-weight" "-1") $hook) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "holdfast.metadata" $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "holdfast.metadata" $metadata | nindent 2 }}
rules:
  # Kubernetes cannot restrict `create` to names.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, update], resourceNames: {{ append (keys $plan.certificates | sortAlpha) $plan.ca | toJson }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "holdfast.metadata" $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
{{ include "holdfast.job" (list . "certs" $hook (include "holdfast.certificateSpec" .)) }}
{{- end }}
