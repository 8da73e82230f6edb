{{- $name := include "holdfast.fullname" . -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "holdfast.podLabels" (list . "-job" dict) | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    {{- with .Values.jobAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  restartPolicy: Never
  {{- include "holdfast.podDefaults" . | nindent 2 }}
  {{- include "holdfast.scheduling" .Values | nindent 2 }}
  # The cluster commits a write through the Service, and every node is ready. The log of the pod shows the cluster's status.
  initContainers:
    {{- include "holdfast.command" (list . "write" "status" "--ready" "--timeout" "60s") | nindent 4 }}
    {{- range untilStep 1 (int (add1 .Values.replicas)) 1 }}
    {{- include "holdfast.command" (list $ (printf "node-%d" .) "status" "--node-ready" (printf "%s-%d.%s-nodes:7430" $name . $name)) | nindent 4 }}
    {{- end }}
  containers:
    {{- include "holdfast.command" (list . "status" "status") | nindent 4 }}
  volumes:
    {{- include "holdfast.clientVolume" (list . "root") | nindent 4 }}
