{{- $name := include "synod.name" . }}
{{- $labels := include "synod.labels" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $protocol := dig "metadata" "annotations" "synod/protocol" .Values.protocol $installed }}
{{- if ne $protocol .Values.protocol }}
{{- fail (print "The cluster was bootstrapped with protocol=" $protocol ", which cannot change.") }}
{{- end }}
{{- $members := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members") }}
---
# The list is not part of the pods' template, so that scaling restarts no member.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
  labels: {{ $labels }}
data:
  # A stopped cluster keeps its number of members.
  replicas: {{ .Values.replicas | default (dig "data" "replicas" 0 $members) | quote }}
  members: {{ include "synod.members" . | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
  annotations: { synod/protocol: {{ $protocol }} }
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # Only with this policy does an update wait until all pods are ready before it stops one. But a pod is then
  # created only after the earlier ones are ready, so the readiness probe makes an exception for that.
  podManagementPolicy: OrderedReady
  # Longer than the probe needs to end that exception, or to notice a failure.
  minReadySeconds: 10
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "2381" }
    spec:
      serviceAccountName: {{ $name }}
      # Kubernetes would add variables for each service, with names like those of options.
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      priorityClassName: {{ quote .Values.priorityClassName }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: {{ $labels }} }
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector: { matchLabels: {{ $labels }} }
            {{- end }}
      containers:
        - name: synod
          image: {{ required "Set `image`: see deploy/README.md." .Values.image | quote }}
          command: [/synod, serve, --bootstrap-config-map, {{ $name }}-bootstrap]
          env:
            - name: SYNOD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: SYNOD_MEMBERS
              valueFrom: { configMapKeyRef: { name: {{ $name }}-members, key: members } }
            - { name: SYNOD_PROTOCOL, value: {{ .Values.protocol }} }
            # A directory of its own, because some volumes are not empty at first.
            - { name: SYNOD_DATA_DIR, value: /data/synod }
            - { name: SYNOD_LISTEN_CLIENTS, value: "[::]:2379" }
            - { name: SYNOD_LISTEN_PEERS, value: "[::]:2380" }
            - { name: SYNOD_LISTEN_METRICS_URLS, value: "http://[::]:2381" }
            - { name: SYNOD_PEER_SECRET_FILE, value: /peers/peer.secret }
            {{- if .Values.zookeeper.enabled }}
            - { name: SYNOD_LISTEN_ZOOKEEPER{{ if .Values.tls.enabled }}_TLS{{ end }}, value: "[::]:2181" }
            {{- end }}
            {{- if .Values.consul.enabled }}
            - { name: SYNOD_LISTEN_CONSUL, value: "[::]:8500" }
            - { name: SYNOD_LISTEN_DNS, value: "[::]:8600" }
            {{- end }}
            {{- if .Values.tls.enabled }}
            - { name: SYNOD_CERT_FILE, value: /tls/tls.crt }
            - { name: SYNOD_KEY_FILE, value: /tls/tls.key }
            - { name: SYNOD_TRUSTED_CA_FILE, value: /tls/ca.crt }
            # For commands that run in the pod.
            - { name: SYNOD_ENDPOINTS, value: "https://$(SYNOD_NAME).{{ include "synod.domain" . }}:2379" }
            {{- else }}
            - { name: SYNOD_ENDPOINTS, value: "127.0.0.1:2379" }
            {{- end }}
            {{- include "synod.login" . | nindent 12 }}
            {{- if .Values.backups.enabled }}
            - { name: SYNOD_BACKUP_DIR, value: /backups }
            - { name: SYNOD_BACKUP_INTERVAL, value: {{ quote .Values.backups.interval }} }
            - { name: SYNOD_BACKUP_KEEP, value: {{ include "synod.string" .Values.backups.keep }} }
            {{- end }}
            {{- with .Values.backups.recipients }}
            - { name: SYNOD_BACKUP_RECIPIENT, value: {{ join "," . | quote }} }
            {{- end }}
            {{- range $variable, $value := .Values.env }}
            - { name: {{ $variable }}, value: {{ include "synod.string" $value }} }
            {{- end }}
          ports:
            {{- range include "synod.ports" . | fromYamlArray }}
            - { name: {{ .name }}, containerPort: {{ .port }}, protocol: {{ .protocol | default "TCP" }} }
            {{- end }}
            - { name: peers, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # A member answers only after it has read its log.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          # A member that waits for others is alive, but not ready.
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [/synod, health, --ready, --timeout=2s, --pod]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: peers, mountPath: /peers, readOnly: true }
            - { name: scratch, mountPath: /tmp }
            {{- if .Values.tls.enabled }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
            {{- if .Values.backups.enabled }}
            - { name: backups, mountPath: /backups }
            {{- end }}
      volumes:
        - name: peers
          secret:
            secretName: {{ .Values.existingPeerSecret | default (print $name "-peers") }}
            defaultMode: 0440
        # For snapshots that pass through `kubectl exec`.
        - { name: scratch, emptyDir: {} }
        {{- include "synod.tlsSecret" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: {{- include "synod.claim" .Values.storage | nindent 8 }}
    {{- if .Values.backups.enabled }}
    - metadata: { name: backups }
      spec: {{- include "synod.claim" .Values.backups | nindent 8 }}
    {{- end }}
