# Drachma on Kubernetes 1.32 or later. docs/operations/containers.md#run-on-kubernetes adds the ConfigMap and the Secret, and creates the cluster.
#
# Nothing here runs `drachma cluster init`, so applying this file again never creates a second, empty ledger.
apiVersion: v1
kind: Namespace
metadata:
  name: drachma
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
# Gives each pod its name. Nodes must reach each other before any of them is ready.
apiVersion: v1
kind: Service
metadata: { name: drachma-nodes, namespace: drachma }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: drachma }
  ports:
    - { name: native, port: 7101, targetPort: native }
    - { name: metrics, port: 9100, targetPort: metrics }
---
# For applications: only ready nodes.
apiVersion: v1
kind: Service
metadata: { name: drachma, namespace: drachma }
spec:
  selector: { app.kubernetes.io/name: drachma }
  ports:
    - { name: native, port: 7101, targetPort: native }
    - { name: https, port: 7100, targetPort: https }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: drachma, namespace: drachma }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: drachma }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: drachma, namespace: drachma }
spec:
  serviceName: drachma-nodes
  replicas: 3
  # Pod drachma-1 is node n1.
  ordinals: { start: 1 }
  # No node is ready without a majority, so none may wait for another.
  podManagementPolicy: Parallel
  # RollingUpdate ignores the disruption budget, and may stop drachma-3 while drachma-1 is down.
  updateStrategy: { type: OnDelete }
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: { app.kubernetes.io/name: drachma }
  template:
    metadata:
      labels: { app.kubernetes.io/name: drachma }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The pause of preStop, and up to 3 s in which a node transfers its leaderships.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: drachma }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: drachma }
      containers:
        - name: node
          image: localhost/drachma:0.4.0-dev
          # On an empty volume, the node joins its cluster. If it finds none, it waits, and is alive but not ready.
          args:
            - node
            - --id=n$(INDEX)
            - --address=drachma-$(INDEX).drachma-nodes.$(NAMESPACE).svc:7101
          # The data goes into the directory `data` there, because a node refuses a volume that every user can write to.
          workingDir: /var/lib/drachma
          env:
            - name: INDEX
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - { name: DRACHMA_CONFIG, value: /etc/drachma/config/cluster.toml }
            - { name: DRACHMA_IDENTITY, value: "/etc/drachma/tls/n$(INDEX).pem" }
          # No subPath: such a mount would miss renewed certificates.
          volumeMounts:
            - { name: data, mountPath: /var/lib/drachma }
            - { name: config, mountPath: /etc/drachma/config, readOnly: true }
            - { name: tls, mountPath: /etc/drachma/tls, readOnly: true }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          # See docs/operations/deploy.md#size-the-machines. No CPU limit: a throttled leader misses its heartbeats.
          resources:
            requests: { cpu: "2", memory: 8Gi }
            limits: { memory: 8Gi }
          ports:
            - { name: https, containerPort: 7100 }
            - { name: native, containerPort: 7101 }
            - { name: metrics, containerPort: 9100 }
          # A node serves neither page until it has recovered its log. This allows it 30 minutes.
          startupProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
          # The node keeps serving until the service has stopped sending it new connections.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
          terminationMessagePolicy: FallbackToLogsOnError
      volumes:
        - name: config
          configMap: { name: drachma }
        - name: tls
          secret: { secretName: drachma-tls, defaultMode: 0400 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Gi }
