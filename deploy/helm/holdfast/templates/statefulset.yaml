{{- /* The spec of a node's pod, with the indentation that it has in the StatefulSet. */ -}}
{{- define "holdfast.nodeSpec" -}}
{{- $name := include "holdfast.fullname" . -}}
{{- $selector := include "holdfast.selector" (list . "") -}}
{{- $hasTls := ne .Values.tls.mode "disabled" -}}
{{- $saslUsers := and .Values.zookeeper.enabled .Values.zookeeper.saslUsersSecret -}}
{{- /* An upgrade with --reuse-values may lack auth.jwt and kafka. */ -}}
{{- $jwt := .Values.auth.jwt | default dict -}}
{{- $fetchesKeys := ($jwt.kubernetesKeys | default dict).enabled -}}
{{- $hasJwt := or $jwt.keysConfigMap $fetchesKeys -}}
{{- if and $hasJwt (not (include "holdfast.hasAuth" .)) -}}
{{- fail "auth.jwt needs auth.enabled, because a JWT must name a user" -}}
{{- end -}}
{{- if and $jwt.keysConfigMap $fetchesKeys -}}
{{- fail "set only one of auth.jwt.keysConfigMap and auth.jwt.kubernetesKeys.enabled" -}}
{{- end }}
      # Gives a leader time to transfer leadership.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      {{- include "holdfast.podDefaults" . | nindent 6 }}
      {{- include "holdfast.scheduling" .Values | nindent 6 }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml $selector)) }}
      {{- $rules := dict
        "required" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $apart))
        "preferred" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $apart))) }}
      affinity:
        {{- merge (deepCopy .Values.affinity) (dict "podAntiAffinity" (get $rules .Values.podAntiAffinity)) | toYaml | nindent 8 }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ merge (deepCopy .) (pick $apart "labelSelector") | toYaml | indent 10 | trim }}
        {{- end }}
      {{- end }}
      {{- if or $fetchesKeys .Values.extraInitContainers }}
      initContainers:
        {{- if $fetchesKeys }}
        {{- include "holdfast.jwtKeysContainer" (list . "fetch-jwt-keys" "until fetch; do sleep 2; done") | nindent 8 }}
        {{- end }}
        {{- with .Values.extraInitContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: holdfast
          {{- include "holdfast.containerDefaults" . | nindent 10 }}
          args: [serve]
          envFrom:
            {{- if not .Values.restore.enabled }}
            # Helm creates this ConfigMap after the bootstrap. It sets HOLDFAST_JOIN, so that the pods never bootstrap again.
            - configMapRef: {name: {{ $name }}-bootstrapped, optional: true}
            {{- end }}
            {{- with .Values.extraEnvFrom }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: HOLDFAST_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: HOLDFAST_PEERS
              value: {{ include "holdfast.peers" . }}
            - name: HOLDFAST_ADVERTISE
              value: $(POD_NAME).{{ $name }}-nodes.$(POD_NAMESPACE).svc:7400
            # Without that ConfigMap, set this after the first start, so that the pods never bootstrap an empty cluster.
            - {name: HOLDFAST_CLUSTER_ID, value: {{ .Values.clusterId | quote }}}
            {{- if .Values.replacement.enabled }}
            # The leader replaces a node that returns with an empty volume, and adds the nodes of new replicas.
            - {name: HOLDFAST_REPLACE_WIPED_AFTER, value: {{ .Values.replacement.after | quote }}}
            - {name: HOLDFAST_AUTO_ADD_ADDRESS, value: {{ include "holdfast.peer" (list . "{id}") | quote }}}
            {{- end }}
            # [::] includes IPv4, and also works on a host without IPv6.
            - {name: HOLDFAST_LISTEN, value: "[::]:7400"}
            - {name: HOLDFAST_METRICS_LISTEN, value: "[::]:7430"}
            - {name: HOLDFAST_DATA, value: /var/lib/holdfast/data}
            {{- if .Values.persistence.keySecret }}
            - {name: HOLDFAST_DATA_KEY_FILE, value: /etc/holdfast/data-key/key}
            {{- end }}
            {{- with .Values.memoryPercent }}
            - {name: HOLDFAST_MEMORY_MAX, value: "{{ . }}%"}
            {{- end }}
            {{- if include "holdfast.hasAuth" . }}
            # A new cluster has no users. It admits only root until the Job has enabled authentication.
            - {name: HOLDFAST_INITIAL_ADMIN, value: root}
            {{- end }}
            {{- if $hasJwt }}
            - {name: HOLDFAST_JWT_KEYS, value: /etc/holdfast/jwt/keys}
            - {name: HOLDFAST_JWT_ISSUER, value: {{ required "logins with JWTs need auth.jwt.issuer" $jwt.issuer | quote }}}
            - {name: HOLDFAST_JWT_AUDIENCE, value: {{ $jwt.audience | default "holdfast" | quote }}}
            - {name: HOLDFAST_JWT_USER_CLAIM, value: {{ $jwt.userClaim | default "sub" | quote }}}
            {{- end }}
            {{- if .Values.etcd.enabled }}
            - {name: HOLDFAST_ETCD_LISTEN, value: "[::]:2379"}
            - {name: HOLDFAST_ETCD_NAME, value: $(POD_NAME)}
            {{- if .Values.etcd.plaintext }}
            - {name: HOLDFAST_ETCD_PLAINTEXT, value: "true"}
            {{- else }}
            - {name: HOLDFAST_ETCD_CLIENT_CERTS, value: {{ .Values.etcd.clientCerts | quote }}}
            {{- end }}
            {{- end }}
            {{- if .Values.zookeeper.enabled }}
            - {name: HOLDFAST_ZOOKEEPER_LISTEN, value: "[::]:2181"}
            {{- if .Values.zookeeper.plaintext }}
            - {name: HOLDFAST_ZOOKEEPER_PLAINTEXT, value: "true"}
            {{- else }}
            - {name: HOLDFAST_ZOOKEEPER_CLIENT_CERTS, value: {{ .Values.zookeeper.clientCerts | quote }}}
            {{- end }}
            {{- if .Values.zookeeper.anonymous }}
            - {name: HOLDFAST_ZOOKEEPER_ANONYMOUS, value: "true"}
            {{- end }}
            {{- if $saslUsers }}
            - {name: HOLDFAST_ZOOKEEPER_SASL_USERS, value: /etc/holdfast/sasl/users}
            {{- end }}
            {{- end }}
            {{- if (.Values.kafka).enabled }}
            - {name: HOLDFAST_KAFKA_LISTEN, value: "[::]:9092"}
            - name: HOLDFAST_KAFKA_ADVERTISE
              value: {{ .Values.kafka.advertise | default (printf "$(POD_NAME).%s-nodes.$(POD_NAMESPACE).svc:9092" $name) | quote }}
            {{- if .Values.kafka.plaintext }}
            - {name: HOLDFAST_KAFKA_PLAINTEXT, value: "true"}
            {{- else }}
            - {name: HOLDFAST_KAFKA_CLIENT_CERTS, value: {{ .Values.kafka.clientCerts | default "required" | quote }}}
            {{- end }}
            {{- end }}
            {{- if $hasTls }}
            - {name: HOLDFAST_TLS_CERT, value: /etc/holdfast/tls/tls.crt}
            - {name: HOLDFAST_TLS_KEY, value: /etc/holdfast/tls/tls.key}
            - {name: HOLDFAST_TLS_CA, value: /etc/holdfast/tls/ca.crt}
            {{- if .Values.tls.crlSecret }}
            - {name: HOLDFAST_TLS_CRL, value: /etc/holdfast/crl/ca.crl}
            {{- end }}
            # For commands that `kubectl exec` runs in the pod.
            {{- include "holdfast.clientTlsEnv" . | nindent 12 }}
            {{- else }}
            - {name: HOLDFAST_INSECURE, value: "true"}
            {{- end }}
            {{- range $key, $value := .Values.config }}
            {{- /* toJson prints large numbers without an exponent. */}}
            - {name: HOLDFAST_{{ upper $key }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- range $name, $port := include "holdfast.clientPorts" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: peers, containerPort: 7410}
            - {name: metrics, containerPort: 7430}
          # A pod is ready when its node is a member, is in contact with a leader and has caught up. A full disk only raises an alert: clients
          # must still reach the Service to read, renew sessions and delete keys.
          readinessProbe:
            httpGet: {path: "/readyz?exclude=disk", port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 2
          # There is deliberately no liveness probe. After a fatal error a node exits and is restarted. Restarting a node
          # that is opening a large log or waiting for its peers could keep it from ever finishing.
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast}
            {{- if .Values.persistence.keySecret }}
            - {name: data-key, mountPath: /etc/holdfast/data-key, readOnly: true}
            {{- end }}
            {{- if $hasTls }}
            - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
            {{- if .Values.tls.crlSecret }}
            - {name: crl, mountPath: /etc/holdfast/crl, readOnly: true}
            {{- end }}
            {{- include "holdfast.clientMount" . | nindent 12 }}
            {{- end }}
            {{- if $saslUsers }}
            - {name: sasl, mountPath: /etc/holdfast/sasl, readOnly: true}
            {{- end }}
            {{- if $hasJwt }}
            - {name: jwt, mountPath: /etc/holdfast/jwt, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- if $fetchesKeys }}
        {{- include "holdfast.jwtKeysContainer" (list . "refresh-jwt-keys" "while true; do sleep 20 & wait; fetch; done") | nindent 8 }}
        {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if $hasTls }}
        - name: tls
          secret: {secretName: {{ include "holdfast.nodeSecret" . }}, defaultMode: 0440}
        {{- with .Values.tls.crlSecret }}
        - name: crl
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- include "holdfast.clientVolume" (list . "root") | nindent 8 }}
        {{- end }}
        {{- with .Values.persistence.keySecret }}
        - name: data-key
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- with $saslUsers }}
        - name: sasl
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- with $jwt.keysConfigMap }}
        - name: jwt
          configMap: {name: {{ . }}}
        {{- end }}
        {{- if $fetchesKeys }}
        - name: jwt
          emptyDir: {}
        # Only the containers that fetch the keys get the pod's service-account token.
        - name: jwt-api
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end -}}

{{- include "holdfast.validate" . -}}
{{- $name := include "holdfast.fullname" . -}}
{{- $selector := include "holdfast.selector" (list . "") -}}
{{- $labels := include "holdfast.podLabels" (list . "" .Values.podLabels) -}}
{{- $annotations := merge dict .Values.podAnnotations (include "holdfast.scrapeAnnotations" (list . 7430) | fromYaml) -}}
{{- $spec := include "holdfast.nodeSpec" . -}}
{{- /* Parsing drops the comments, so that a new comment restarts nothing. */ -}}
{{- $hash := list $labels $annotations (fromYaml $spec) | toJson | sha256sum | trunc 16 -}}
{{- include "holdfast.checkRollout" (list . $hash) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "holdfast.metadata" (dict "root" .) | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  # HOLDFAST_PEERS has one entry per replica.
  replicas: {{ .Values.replicas }}
  # Node IDs start at 1.
  ordinals: {start: 1}
  # Pods start in parallel: bootstrap needs all nodes, and a restart after a power failure needs a quorum.
  # OrderedReady would deadlock, because the first pod cannot become ready until a second pod exists.
  # Rolling updates still replace one pod at a time, from the last to the first.
  podManagementPolicy: Parallel
  # A rollout waits for the readiness probe. This is only an extra margin: many releases ignore it with the Parallel policy.
  minReadySeconds: 5
  {{- with .Values.persistence.retentionPolicy }}
  persistentVolumeClaimRetentionPolicy:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    matchLabels:
      {{ $selector }}
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
      annotations:
        {{- merge (dict "holdfast/template-hash" $hash) $annotations | toYaml | nindent 8 }}
    spec:
      {{- $spec }}
  {{- /* Claim templates are immutable, so they take neither the common labels nor anything that depends on a version. */}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          {{ $selector }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
