{{- if lt (int .Values.nodes) (int .Values.bootstrapNodes) }}
{{- fail "nodes must be at least bootstrapNodes. For a new cluster of one node, set both to 1" }}
{{- end }}
{{- /* Kubernetes begins a rolling update with the last pod, even if another one is down. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $staying := min .spec.replicas $.Values.nodes }}
{{- if and (lt (int64 (.status.readyReplicas | default 0)) $staying) (not $.Values.upgradeUnready) }}
{{- fail "a node is not ready, so restarting another could cost the quorum. Wait for it, or add --set upgradeUnready=true" }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.nodes }}
  # The first pod runs node 1.
  ordinals:
    start: 1
  # No node is ready without a quorum. OrderedReady would wait for that before it starts the missing pods.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" . | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # 5 s until clients go elsewhere, and up to 25 s for running commands.
      terminationGracePeriodSeconds: 40
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "quorate.labels" . | nindent 14 }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "quorate.labels" . | nindent 14 }}
      containers:
        - name: quorate
          image: {{ required "set `image` to the image that you have pushed: deploy/README.md" .Values.image | quote }}
          args: ["server"]
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: QUORATE_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # Kubernetes 1.35 copies this label from the machine to the pod. Before that, it is empty, and the node has no zone.
            - name: QUORATE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- include "quorate.variables" . | trim | nindent 12 }}
          ports:
            - name: client
              containerPort: 7001
            - name: peer
              containerPort: 7101
            - name: admin
              containerPort: 7201
          # Only a process that hangs is restarted: a new one wouldn't find missing nodes either. Unlike httpGet, `quorate health` follows
          # the settings for TLS.
          livenessProbe:
            exec:
              command: ["quorate", "health", "live"]
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A rolling update goes on as soon as this passes.
          readinessProbe:
            exec:
              command: ["quorate", "health", "caught-up"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            - name: secrets
              mountPath: /run/secrets/quorate
      volumes:
        - name: secrets
          secret:
            secretName: {{ .Values.secret | default .Release.Name }}
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
