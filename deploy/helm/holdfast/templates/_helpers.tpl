{{/* The prefix of all object names. It leaves room for every suffix, and is never truncated, because two releases would share claims. */}}
{{- define "holdfast.fullname" -}}
{{- $name := .Values.nameOverride | default .Chart.Name -}}
{{- $derived := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) -}}
{{- $full := .Values.fullnameOverride | default $derived -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $full) -}}
{{- fail (printf "the name %s must start with a letter, and have at most 40 letters, digits and hyphens; set fullnameOverride" $full) -}}
{{- end -}}
{{- $full -}}
{{- end -}}

{{/*
The label that selects the pods of one workload. Takes the root context and the suffix of the workload's name.
Selectors are immutable, so this must never change. It holds the full name, and not the usual pair of name and instance: that
separates releases too, and equals the selector of clusters that were created from the plain manifest.
*/}}
{{- define "holdfast.selector" -}}
app.kubernetes.io/name: {{ include "holdfast.fullname" (first .) }}{{ last . }}
{{- end -}}

{{/*
The labels of a pod. Takes the root context, the suffix of the workload's name, and further labels.
They hold no version, so that a new chart version alone restarts nothing.
*/}}
{{- define "holdfast.podLabels" -}}
{{- $root := first . -}}
{{- $own := include "holdfast.selector" (slice . 0 2) | fromYaml -}}
{{- $_ := set $own "app.kubernetes.io/instance" $root.Release.Name -}}
{{- merge $own (last .) $root.Values.commonLabels (dict "app.kubernetes.io/part-of" "holdfast") | toYaml -}}
{{- end -}}

{{/* The metadata of an object. Takes a dict with `root`, and optionally the name's `suffix`, `labels` and `annotations`. */}}
{{- define "holdfast.metadata" -}}
{{- $chart := printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" | trunc 63 -}}
{{- $labels := merge (dict "app.kubernetes.io/managed-by" .root.Release.Service "helm.sh/chart" $chart) (.labels | default dict) -}}
name: {{ include "holdfast.fullname" .root }}{{ .suffix }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "holdfast.podLabels" (list .root "" $labels) | nindent 2 }}
{{- with merge dict (.annotations | default dict) .root.Values.commonAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The fields that all pods share. */}}
{{- define "holdfast.podDefaults" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
  {{- end }}
{{- end }}
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- end -}}

{{/* The scheduling fields of a pod. Takes the values that hold them. */}}
{{- define "holdfast.scheduling" -}}
{{- range $field := list "priorityClassName" "nodeSelector" "tolerations" }}
{{- if get $ $field }}
{{ pick $ $field | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The fields that all containers share. */}}
{{- define "holdfast.containerDefaults" -}}
{{- $image := .Values.image -}}
image: {{ $image.repository }}:{{ $image.tag | default .Chart.AppVersion }}{{ with $image.digest }}@{{ . }}{{ end }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  {{- toYaml .Values.securityContext | nindent 2 }}
{{- end -}}

{{/* The peer address of a node. Takes the root context and the node's ID. The cluster stores these addresses, so they must never change. */}}
{{- define "holdfast.peer" -}}
{{- $name := include "holdfast.fullname" (first .) -}}
{{ $name }}-{{ last . }}.{{ $name }}-nodes:7410
{{- end -}}

{{- define "holdfast.peers" -}}
{{- range $id := untilStep 1 (int (add1 .Values.replicas)) 1 -}}
{{ if gt $id 1 }},{{ end }}{{ $id }}={{ include "holdfast.peer" (list $ $id) }}
{{- end -}}
{{- end -}}

{{/* The client ports that are enabled, as a map from name to number. */}}
{{- define "holdfast.clientPorts" -}}
clients: 7400
{{- if .Values.etcd.enabled }}
etcd: 2379
{{- end }}
{{- if .Values.zookeeper.enabled }}
zookeeper: 2181
{{- end }}
{{- if (.Values.kafka).enabled }}
kafka: 9092
{{- end }}
{{- end -}}

{{/* Fails if the memory settings conflict, or leave a node too little. */}}
{{- define "holdfast.checkMemory" -}}
{{- if and .Values.memoryPercent (hasKey (.Values.config | default dict) "memory_max") -}}
{{- fail "set only one of memoryPercent and config.memory_max" -}}
{{- end -}}
{{- $text := dig "limits" "memory" "" (.Values.resources | default dict) | toJson | trimAll "\"" -}}
{{- $number := regexFind "^[0-9]+(\\.[0-9]+)?" $text -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := get $units (trimPrefix $number $text) -}}
{{- if and $number $unit -}}
{{- $percent := .Values.memoryPercent | default 100 -}}
{{- $mib := divf (mulf $number $unit $percent) 100 1048576 | int -}}
{{- if lt $mib 256 -}}
{{- fail (printf "%v%% of resources.limits.memory (%s) is %d MiB, but a node needs 256 MiB; raise the limit" $percent $text $mib) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Not empty if Helm can see the Kubernetes cluster, unlike `helm template` and Argo CD. Only then does `lookup` return a list. */}}
{{- define "holdfast.isLive" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end -}}
{{- end -}}

{{/* The highest node ID that has a claim. Empty if there is no claim. */}}
{{- define "holdfast.lastClaim" -}}
{{- $last := "" -}}
{{- range untilStep 1 10 1 -}}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" (include "holdfast.fullname" $) .) }}{{ $last = . }}{{ end -}}
{{- end -}}
{{- $last -}}
{{- end -}}

{{/*
Not empty if the release has authentication. With `auto`, a new cluster with TLS gets it, and an existing one stays as it is.
`lookup` finds nothing under `helm template`, so every cluster is new there.
*/}}
{{- define "holdfast.hasAuth" -}}
{{- if ne (toString .Values.auth.enabled) "auto" -}}
{{- if .Values.auth.enabled }}true{{ end -}}
{{- else if ne .Values.tls.mode "disabled" -}}
{{- $name := include "holdfast.fullname" . -}}
{{- $exists := or (lookup "v1" "Service" .Release.Namespace (printf "%s-nodes" $name)) (include "holdfast.lastClaim" .) -}}
{{- if or (not $exists) (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-auth" $name)) }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/*
Fails if the rollout would stop a ready pod while another is unready. Takes the root context and the hash of the new pod template.
A rollout replaces outdated pods from the last to the first. It waits for each pod that it has passed, but ignores those before it.
An upgrade that repairs the pod at which a rollout is stuck therefore passes, and so does one that finds no ready pod.
*/}}
{{- define "holdfast.checkRollout" -}}
{{- $root := first . -}}
{{- $name := include "holdfast.fullname" $root -}}
{{- $strategy := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $name | dig "spec" "updateStrategy" "type" "" -}}
{{- $unready := "" -}}
{{- range $id := untilStep 1 (int (add1 $root.Values.replicas)) 1 -}}
{{- $podName := printf "%s-%d" $name $id -}}
{{- $pod := lookup "v1" "Pod" $root.Release.Namespace $podName -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = not $pod.metadata.deletionTimestamp }}{{ end -}}
{{- end -}}
{{- if not $isReady -}}
{{- $unready = $podName -}}
{{- else if and $unready (ne $strategy "OnDelete") (ne (dig "metadata" "annotations" "holdfast/template-hash" "" $pod) (last $)) -}}
{{- fail (printf "%s is not ready, and this upgrade would also stop %s, which can cost the quorum; wait until it is ready, or see \"Repair an unready pod\" in the manual's Kubernetes page" $unready $podName) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Rejects combinations of values that the schema cannot explain well. */}}
{{- define "holdfast.validate" -}}
{{- $statefulSet := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "holdfast.fullname" .) -}}
{{- $installed := dig "spec" "replicas" 0 $statefulSet | int -}}
{{- /* After `kubectl scale`, the number of replicas is not the size of the cluster. */ -}}
{{- range $container := dig "spec" "template" "spec" "containers" list $statefulSet -}}
{{- range $container.env -}}
{{- if eq .name "HOLDFAST_PEERS" }}{{ $installed = splitList "," .value | len }}{{ end -}}
{{- end -}}
{{- end -}}
{{- /* The claims of an uninstalled release still hold its cluster. */ -}}
{{- if not $statefulSet }}{{ $installed = include "holdfast.lastClaim" . | atoi }}{{ end -}}
{{- $canGrow := and .Values.replacement.enabled (dig "spec" dict $statefulSet | toJson | contains "HOLDFAST_AUTO_ADD_ADDRESS") -}}
{{- if and $statefulSet (gt (int .Values.replicas) $installed) (not $canGrow) -}}
{{- fail "the running nodes do not add new members; upgrade with replacement.enabled=true first, and then raise replicas" -}}
{{- end -}}
{{- if and (lt (int .Values.replicas) $installed) (ne (int .Values.replicas) (int .Values.confirmShrinkTo)) -}}
{{- fail (printf "lowering replicas from %d to %v stops pods that may still be members, which can cost the quorum; run `holdfast member remove` for each of them, then set confirmShrinkTo=%v" $installed .Values.replicas .Values.replicas) -}}
{{- end -}}
{{- if and .Values.confirmShrinkTo (gt (int .Values.replicas) (int .Values.confirmShrinkTo)) -}}
{{- fail (printf "confirmShrinkTo=%v would confirm a later return from %v replicas in advance; remove it" .Values.confirmShrinkTo .Values.replicas) -}}
{{- end -}}
{{- if eq .Values.tls.mode "disabled" -}}
{{- if .Values.tls.crlSecret -}}
{{- fail "tls.crlSecret needs TLS, but tls.mode is disabled" -}}
{{- end -}}
{{- range $api := list "etcd" "zookeeper" "kafka" -}}
{{- $port := get $.Values $api | default dict -}}
{{- if and $port.enabled (not $port.plaintext) -}}
{{- fail (printf "%s.enabled needs TLS, but tls.mode is disabled; set %s.plaintext=true to serve this port without TLS" $api $api) -}}
{{- end -}}
{{- end -}}
{{- if include "holdfast.hasAuth" . -}}
{{- fail "auth.enabled needs TLS, because clients send no credentials over plaintext connections; change tls.mode" -}}
{{- end -}}
{{- end -}}
{{- if and (eq .Values.tls.mode "secret") (include "holdfast.hasAuth" .) -}}
{{- range .Values.backup.enabled | ternary (list "root" "backup") (list "root") -}}
{{- if not (get $.Values.tls.existingClientSecrets .) -}}
{{- fail (printf "authentication with tls.mode=secret needs tls.existingClientSecrets.%s, a secret with a certificate for that user; with auth.enabled=false, every certificate has full access instead" .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range list .Values.commonLabels .Values.podLabels .Values.backup.podLabels .Values.service.labels -}}
{{- if hasKey (. | default dict) "app.kubernetes.io/name" -}}
{{- fail "the label app.kubernetes.io/name selects the pods, and cannot be set; use fullnameOverride" -}}
{{- end -}}
{{- end -}}
{{- if and (.Values.kafka).advertise (gt (int .Values.replicas) 1) (not (contains "$(" .Values.kafka.advertise)) -}}
{{- fail "kafka.advertise is the same for all pods, but Kafka clients must reach each pod; put $(POD_NAME) into it" -}}
{{- end -}}
{{- include "holdfast.checkMemory" . -}}
{{- $managed := list
  "id" "peers" "join" "data" "listen" "peer_listen" "advertise" "metrics_listen" "cluster_id" "replace_wiped_after" "auto_add_address"
  "insecure" "initial_admin" "tls_cert" "tls_key" "tls_ca" "tls_crl" "etcd_listen" "etcd_name" "etcd_plaintext" "etcd_client_certs"
  "zookeeper_listen" "zookeeper_plaintext" "zookeeper_client_certs" "zookeeper_anonymous" "zookeeper_sasl_users"
  "kafka_listen" "kafka_advertise" "kafka_plaintext" "kafka_client_certs" -}}
{{- range $key, $_ := .Values.config -}}
{{- if has $key $managed -}}
{{- fail (printf "config.%s is a setting that the chart derives from its own values; see the chart's README" $key) -}}
{{- end -}}
{{- if not (has $key ($.Files.Lines "files/settings.txt")) -}}
{{- fail (printf "config.%s is not a setting; correct the name, or use extraEnv for a setting of a newer image" $key) -}}
{{- end -}}
{{- end -}}
{{- if and (or .Values.backup.enabled .Values.restore.enabled) (not .Values.backup.url) -}}
{{- fail "backup.enabled and restore.enabled need backup.url, such as s3://bucket/prefix" -}}
{{- end -}}
{{- if and .Values.backup.enabled .Values.persistence.keySecret (not .Values.backup.keySecret) (not .Values.backup.plaintext) -}}
{{- fail "persistence.keySecret encrypts the volumes, but the backups would be plaintext; set backup.keySecret, or backup.plaintext=true" -}}
{{- end -}}
{{- if and (hasPrefix "file:" .Values.backup.url) (not .Values.backup.existingClaim) -}}
{{- fail "a file:// URL needs backup.existingClaim, because a pod's own files are lost with the pod" -}}
{{- end -}}
{{- range $name, $range := dict "every" (list 100 3600000 "100ms to 1h") "baseEvery" (list 1000 3153600000000 "1s to 36500d") "keep" (list 1000 3153600000000 "1s to 36500d, or forever") -}}
{{- $text := get $.Values.backup $name -}}
{{- if ne $text "forever" -}}
{{- $units := dict "ms" 1 "s" 1000 "m" 60000 "h" 3600000 "d" 86400000 "w" 604800000 -}}
{{- $ms := mul (regexFind "^[0-9]+" $text | atoi) (get $units (regexFind "[a-z]+$" $text)) -}}
{{- if or (lt $ms (first $range)) (gt $ms (index $range 1)) -}}
{{- fail (printf "backup.%s is %s, but the allowed range is %s" $name $text (last $range)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if regexMatch "^[0-9]{4}-[0-9]{2}-[0-9]{2}([T ][0-9:.,]+)?$" .Values.restore.at -}}
{{- fail "restore.at has no time zone; append Z for UTC, or an offset such as +01:00" -}}
{{- end -}}
{{- if and .Values.restore.at .Values.restore.revision -}}
{{- fail "set either restore.at or restore.revision, not both" -}}
{{- end -}}
{{- end -}}

{{/* The annotations by which Prometheus finds a pod without a ServiceMonitor. Takes the root context and the port. */}}
{{- define "holdfast.scrapeAnnotations" -}}
{{- if (first .).Values.metrics.podAnnotations -}}
prometheus.io/scrape: "true"
prometheus.io/port: {{ last . | quote }}
{{- end -}}
{{- end -}}
