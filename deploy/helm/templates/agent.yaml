{{- if .Values.agent.enabled }}
{{- if not .Values.consul.enabled }}{{ fail "The agents need Consul's API: set consul.enabled=true." }}{{ end }}
{{- $name := include "synod.name" . }}
{{- $labels := dict "app.kubernetes.io/name" "synod-agent" "app.kubernetes.io/instance" .Release.Name | toJson }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}-agent
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.agent.nodeSelector }}
      tolerations: {{ toJson .Values.agent.tolerations }}
      priorityClassName: {{ quote .Values.priorityClassName }}
      # The directory on the node belongs to root.
      securityContext:
        runAsUser: 0
        runAsGroup: 0
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: agent
          image: {{ quote .Values.image }}
          # An update of the pod must free no lock, and Kubernetes has no other signal for it.
          command: [/synod, agent, --no-leave]
          env:
            - name: SYNOD_AGENT_NODE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: SYNOD_AGENT_ADVERTISE
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
            - name: SYNOD_AGENT_JOIN
              value: http{{ if .Values.tls.enabled }}s{{ end }}://{{ $name }}.{{ .Release.Namespace }}.svc:8500
            - { name: SYNOD_AGENT_DATA_DIR, value: /data }
            - { name: SYNOD_AGENT_LISTEN_CONSUL, value: "[$(SYNOD_AGENT_ADVERTISE)]:8500" }
            - { name: SYNOD_AGENT_LISTEN_DNS, value: "[$(SYNOD_AGENT_ADVERTISE)]:8600" }
            {{- if .Values.agent.allowUnauthenticated }}
            - { name: SYNOD_AGENT_ALLOW_UNAUTHENTICATED, value: "true" }
            {{- end }}
            {{- with .Values.agent.checkNetworks }}
            - { name: SYNOD_AGENT_CHECK_NETWORKS, value: {{ join "," . | quote }} }
            {{- end }}
            {{- with .Values.agent.existingUserSecret }}
            - name: SYNOD_USER
              valueFrom: { secretKeyRef: { name: {{ quote . }}, key: user } }
            {{- end }}
            {{- if .Values.tls.enabled }}
            - { name: SYNOD_CERT, value: /tls/tls.crt }
            - { name: SYNOD_KEY, value: /tls/tls.key }
            - { name: SYNOD_CACERT, value: /tls/ca.crt }
            {{- end }}
          ports:
            - { name: consul, containerPort: 8500 }
            - { name: dns, containerPort: 8600, protocol: UDP }
            - { name: dns-tcp, containerPort: 8600 }
          readinessProbe:
            tcpSocket: { port: consul }
          resources: {{ toJson .Values.agent.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if .Values.tls.enabled }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
      volumes:
        - name: data
          hostPath: { path: /var/lib/{{ $name }}-agent/{{ .Release.Namespace }}, type: DirectoryOrCreate }
        {{- if .Values.tls.enabled }}
        {{- $why := "With tls.existingSecret, set agent.existingTlsSecret: nodes must not get the members' key." }}
        {{- $default := ternary "" (print $name "-client") (ne .Values.tls.existingSecret "") }}
        - name: tls
          secret:
            secretName: {{ .Values.agent.existingTlsSecret | default $default | required $why }}
            defaultMode: 0400
        {{- end }}
{{- end }}
