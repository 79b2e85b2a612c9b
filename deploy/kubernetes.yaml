# A Synod cluster of three members. deploy/README.md explains how to use it.
#
# Each member is a pod with a stable name and a volume of its own: synod-0 to synod-2. They find each other by
# their names in the service `synod-peers`. Clients connect to `synod:2379`.
apiVersion: v1
kind: Service
metadata:
  name: synod
  labels: { app.kubernetes.io/name: synod }
spec:
  selector: { app.kubernetes.io/name: synod }
  ports:
    - { name: clients, port: 2379 }
---
apiVersion: v1
kind: Service
metadata:
  name: synod-peers
  labels: { app.kubernetes.io/name: synod }
spec:
  clusterIP: None
  # Members must find each other before any of them can serve clients.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: synod }
  ports:
    - { name: peers, port: 2380 }
    - { name: clients, port: 2379 }
---
# Maintenance stops one member at a time, and only while all others can serve clients.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: synod
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: synod }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: synod
  labels: { app.kubernetes.io/name: synod }
spec:
  serviceName: synod-peers
  replicas: 3
  # All founding members must run at the same time to found the cluster. Updates still restart one after the
  # other, and wait until it is ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: synod }
  template:
    metadata:
      labels: { app.kubernetes.io/name: synod }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2379"
        prometheus.io/path: /metrics
    spec:
      # Members need no access to the Kubernetes API.
      automountServiceAccountToken: false
      # Kubernetes would add variables for each service, with names like those of options.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: synod }
      containers:
        - name: synod
          # Build this image with deploy/Containerfile, and push it to your registry.
          image: synod
          env:
            - name: SYNOD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # The founding members. Do not change this list when the cluster grows or shrinks. Clients are
            # redirected to the second address, which must be valid in other namespaces too.
            - name: SYNOD_MEMBERS
              value: >-
                synod-0=synod-0.synod-peers:2380,synod-0.synod-peers.$(NAMESPACE).svc:2379
                synod-1=synod-1.synod-peers:2380,synod-1.synod-peers.$(NAMESPACE).svc:2379
                synod-2=synod-2.synod-peers:2380,synod-2.synod-peers.$(NAMESPACE).svc:2379
            # Members that joined later, and the token that admits the next one.
            - name: SYNOD_JOIN
              valueFrom: { secretKeyRef: { name: synod-join, key: members, optional: true } }
            - name: SYNOD_TOKEN
              valueFrom: { secretKeyRef: { name: synod-join, key: token, optional: true } }
            # Members listen for others only with a common secret, or with certificates.
            - name: SYNOD_PEER_SECRET_FILE
              value: /secrets/peer.secret
            # For commands that run in the pod.
            - name: SYNOD_ENDPOINTS
              value: 127.0.0.1:2379
            # A folder of its own, because some volumes are not empty at first.
            - name: SYNOD_DATA_DIR
              value: /data/synod
          ports:
            - { name: clients, containerPort: 2379 }
            - { name: peers, containerPort: 2380 }
          # The probes are commands, because `httpGet` cannot present a client certificate.
          # A member answers only after it has read its log.
          startupProbe:
            exec: { command: ["/synod", "health"] }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          # A member that waits for others is alive, but not ready.
          livenessProbe:
            exec: { command: ["/synod", "health"] }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec: { command: ["/synod", "health", "--ready"] }
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: { cpu: 250m, memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: synod-peers, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
