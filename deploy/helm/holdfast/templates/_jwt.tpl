{{/*
A container that fetches the keys of the Kubernetes cluster's service accounts. Takes the root, the container's name, and what to do
with the shell function `fetch`. A failed fetch keeps the previous file.
*/}}
{{- define "holdfast.jwtKeysContainer" -}}
{{- $root := index . 0 -}}
{{- $keys := $root.Values.auth.jwt.kubernetesKeys -}}
- name: {{ index . 1 }}
  image: {{ required "auth.jwt.kubernetesKeys needs an image" $keys.image | quote }}
  terminationMessagePolicy: FallbackToLogsOnError
  securityContext:
    {{- toYaml $root.Values.securityContext | nindent 4 }}
  resources:
    {{- toYaml ($keys.resources | default dict) | nindent 4 }}
  command:
    - sh
    - -c
    - |
      trap 'exit 0' TERM
      fetch() {
        echo "Authorization: Bearer $(cat /api/token)" |
          curl --fail --silent --show-error --max-time 10 --cacert /api/ca.crt --header @- --output /jwt/next \
            https://kubernetes.default.svc/openid/v1/jwks && mv /jwt/next /jwt/keys
      }
      {{ index . 2 }}
  volumeMounts:
    - {name: jwt, mountPath: /jwt}
    - {name: jwt-api, mountPath: /api, readOnly: true}
{{- end -}}
