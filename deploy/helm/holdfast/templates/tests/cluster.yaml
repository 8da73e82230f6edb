{{- /*
The cluster commits a write through the Service, and every node is ready. The last pod shows the cluster's status.
Each check is a pod with one container, so that `helm test --logs` shows its output. The timeout outlasts a DNS cache.
*/ -}}
{{- $name := include "holdfast.fullname" . -}}
{{- $timeout := "--timeout=90s" -}}
{{- $checks := list (list "test" "status" "--ready" $timeout) -}}
{{- range untilStep 1 (int (add1 .Values.replicas)) 1 -}}
{{- $checks = append $checks (list (printf "test-node-%d" .) "status" "--node-ready" (printf "%s-%d.%s-nodes:7430" $name . $name) $timeout) -}}
{{- end -}}
{{- range $weight, $check := append $checks (list "test-status" "status") }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-{{ first $check }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "holdfast.podLabels" (list $ "-job" dict) | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: {{ $weight | quote }}
    helm.sh/hook-delete-policy: before-hook-creation
    {{- with $.Values.jobAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  restartPolicy: Never
  {{- include "holdfast.podDefaults" $ | nindent 2 }}
  {{- include "holdfast.scheduling" $.Values | nindent 2 }}
  containers:
    {{- include "holdfast.command" (prepend $check $) | nindent 4 }}
  volumes:
    {{- include "holdfast.clientVolume" (list $ "root") | nindent 4 }}
{{- end }}
