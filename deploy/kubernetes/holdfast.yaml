# A three-node cluster on three hosts: kubectl apply -f holdfast.yaml
#
# Requires Kubernetes 1.28 or later. Before the first start, set the image, set the storage class if the default is not a local or
# fast disk, and create the secret `holdfast-tls` with the certificates, as docs/operations/kubernetes.md shows.
#
# This file is rendered from the chart deploy/helm/holdfast; see values.yaml beside it.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/part-of: holdfast
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: holdfast
  policyTypes: [Ingress]
  ingress:
    # A rule without `from` admits all pods.
    - ports:
        - port: clients
    # Metrics contain no key, lock or user names, and with TLS no names of logs. The kubelet's probes are always allowed.
    - ports:
        - port: metrics
    - ports:
        - port: peers
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: holdfast
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/part-of: holdfast
spec:
  # Every write needs a majority of the nodes.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/part-of: holdfast
spec:
  # For clients: any node accepts any request.
  selector:
    app.kubernetes.io/name: holdfast
  ports:
    - {name: clients, port: 7400, targetPort: clients}
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-nodes
  labels:
    app.kubernetes.io/component: nodes
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/part-of: holdfast
spec:
  # Gives each node a stable DNS name even before it is ready: nodes need their peers to become ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: holdfast
  ports:
    - {name: clients, port: 7400, targetPort: clients}
    - {name: peers, port: 7410, targetPort: peers}
    - {name: metrics, port: 7430, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/part-of: holdfast
spec:
  serviceName: holdfast-nodes
  # HOLDFAST_PEERS has one entry per replica.
  replicas: 3
  # Node IDs start at 1.
  ordinals: {start: 1}
  # Pods start in parallel: bootstrap needs all nodes, and a restart after a power failure needs a quorum.
  # OrderedReady would deadlock, because the first pod cannot become ready until a second pod exists.
  # Rolling updates still replace one pod at a time, from the last to the first.
  podManagementPolicy: Parallel
  # A rollout waits for the readiness probe. This is only an extra margin: many releases ignore it with the Parallel policy.
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: holdfast
        app.kubernetes.io/name: holdfast
        app.kubernetes.io/part-of: holdfast
      annotations:
        prometheus.io/port: "7430"
        prometheus.io/scrape: "true"
    spec:
      # Gives a leader time to transfer leadership.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/name: holdfast
            topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/name: holdfast
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: holdfast
          image: docker.io/library/holdfast:0.2.0
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args: [serve]
          envFrom:
            # Helm creates this ConfigMap after the bootstrap. It sets HOLDFAST_JOIN, so that the pods never bootstrap again.
            - configMapRef: {name: holdfast-bootstrapped, optional: true}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: HOLDFAST_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: HOLDFAST_PEERS
              value: 1=holdfast-1.holdfast-nodes:7410,2=holdfast-2.holdfast-nodes:7410,3=holdfast-3.holdfast-nodes:7410
            - name: HOLDFAST_ADVERTISE
              value: $(POD_NAME).holdfast-nodes.$(POD_NAMESPACE).svc:7400
            # Without that ConfigMap, set this after the first start, so that the pods never bootstrap an empty cluster.
            - {name: HOLDFAST_CLUSTER_ID, value: ""}
            # The leader replaces a node that returns with an empty volume, and adds the nodes of new replicas.
            - {name: HOLDFAST_REPLACE_WIPED_AFTER, value: "1m"}
            - {name: HOLDFAST_AUTO_ADD_ADDRESS, value: "holdfast-{id}.holdfast-nodes:7410"}
            # [::] includes IPv4, and also works on a host without IPv6.
            - {name: HOLDFAST_LISTEN, value: "[::]:7400"}
            - {name: HOLDFAST_METRICS_LISTEN, value: "[::]:7430"}
            - {name: HOLDFAST_DATA, value: /var/lib/holdfast/data}
            - {name: HOLDFAST_TLS_CERT, value: /etc/holdfast/tls/tls.crt}
            - {name: HOLDFAST_TLS_KEY, value: /etc/holdfast/tls/tls.key}
            - {name: HOLDFAST_TLS_CA, value: /etc/holdfast/tls/ca.crt}
            # For commands that `kubectl exec` runs in the pod.
            - {name: HOLDFAST_CERT, value: /etc/holdfast/client/tls.crt}
            - {name: HOLDFAST_KEY, value: /etc/holdfast/client/tls.key}
            - {name: HOLDFAST_CACERT, value: /etc/holdfast/client/ca.crt}
          ports:
            - {name: clients, containerPort: 7400}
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
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
            - {name: client, mountPath: /etc/holdfast/client, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: holdfast-tls, defaultMode: 0440}
        - name: client
          secret: {secretName: holdfast-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: holdfast
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
